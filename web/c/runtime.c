/* Functions that Lua needs and WebAssembly lacks. src/bin/lua/libc.rs has those that call JavaScript. */

#include <errno.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/types.h>

/* Clang turns longjmp into an exception, and setjmp into a handler. The generated code calls the next three functions. */

struct jump {
    struct jump_target *target;
    int value;
};

/* Content of a jmp_buf. */
struct jump_target {
    /* Identifies the running call of the function that has called setjmp. */
    void *call;
    /* Identifies the setjmp within that function. */
    uint32_t label;
    /* Payload of the exception. */
    struct jump jump;
};

void __wasm_setjmp(struct jump_target *target, uint32_t label, void *call) {
    target->call = call;
    target->label = label;
}

/* Returns the label at which a handler continues, or 0 if the jump is for an outer call. */
uint32_t __wasm_setjmp_test(struct jump_target *target, void *call) {
    return target->call == call ? target->label : 0;
}

void __wasm_longjmp(struct jump_target *target, int value) {
    enum { LONGJMP_TAG = 1 };
    target->jump = (struct jump){target, value == 0 ? 1 : value};
    __builtin_wasm_throw(LONGJMP_TAG, &target->jump);
}

/* Defines the tag of that exception. */
__asm__(".globl __c_longjmp\n"
        ".tagtype __c_longjmp i32\n"
        "__c_longjmp:\n");

/* A script has no files and no environment. Lua reports these failures as `nil, message`. */

static int fail(void) {
    errno = ENOTSUP;
    return -1;
}

static void *fail_with_null(void) {
    fail();
    return NULL;
}

FILE *fopen(const char *path, const char *mode) { return fail_with_null(); }
FILE *freopen(const char *path, const char *mode, FILE *file) { return fail_with_null(); }
char *getenv(const char *name) { return NULL; }
int close(int file) { return fail(); }
int remove(const char *path) { return fail(); }
int rename(const char *from, const char *to) { return fail(); }
int __isatty(int file) { return 0; }
off_t __lseek(int file, off_t offset, int origin) { return fail(); }

/* Standard input is empty. */
ssize_t read(int file, void *buffer, size_t length) { return 0; }
ssize_t readv(int file, const void *buffers, int count) { return 0; }

/* Only os.exit would call this function, and prelude.lua replaces os.exit. */
_Noreturn void exit(int code) { __builtin_trap(); }
