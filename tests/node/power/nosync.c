// With this library in LD_PRELOAD, a sync does nothing and reports success.
int fsync(int file) { return 0; }
int fdatasync(int file) { return 0; }
