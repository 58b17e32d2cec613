// Plimsoll, a key-value engine. MIT or Apache-2.0. Made by cbindgen; do not edit.
//
// Errors     A function that can fail returns NULL, or an error that you free. After an error, its
//            result is NULL or false. A bug in the library is the error PLIMSOLL_INTERNAL.
// Arguments  Strings are UTF-8 with a NUL at the end, and times are in seconds. `options` may always be
//            NULL, and another pointer only where that is stated. The library keeps no argument.
// Ownership  Pass each error and each result to plimsoll_free once, in any order. What its members
//            point to is read-only, and is freed with it. Later versions may add members at the end.
// Threads    Any number of threads may use an object at the same time, but not while one frees it.
//            The library calls only your hook for warnings, and its own threads block signals.
// Fork       A child may only free the objects of its parent. Other calls fail with PLIMSOLL_INVALID
//            and the reason "forked". The child can open an engine of its own.

#ifndef PLIMSOLL_H
#define PLIMSOLL_H

#include <math.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

// Time to wait without a limit.
#define PLIMSOLL_FOREVER HUGE_VAL

// Options for one call, such as PLIMSOLL_OPTIONS(.ttl = 60, .if_absent = true).
// In C++, write `plimsoll_options_t options{}; options.size = sizeof options;` and pass &options.
#ifndef __cplusplus
#define PLIMSOLL_OPTIONS(...) (&(const plimsoll_options_t){.size = sizeof(plimsoll_options_t), __VA_ARGS__})
#endif

// Writes `json` or, if that is NULL, `bytes`. Options: `ttl`, and `if_absent` or `if_version`.
#define PLIMSOLL_OP_PUT 1

// Deletes the key. Option: `if_version`.
#define PLIMSOLL_OP_DELETE 2

// Only checks the option `if_absent` or `if_version`.
#define PLIMSOLL_OP_CHECK 3

// Kind of an error. Later versions may add kinds.
typedef enum plimsoll_kind_t {
    // The key or store does not exist.
    PLIMSOLL_NOT_FOUND = 1,
    // A write requires an absent key, or someone else holds the lock.
    PLIMSOLL_ALREADY_EXISTS = 2,
    // An argument or the configuration is wrong, or the store lacks the operation.
    PLIMSOLL_INVALID = 3,
    // A policy denies the operation.
    PLIMSOLL_PERMISSION_DENIED = 4,
    // The store is full or closed, the cluster has no quorum, or the database is down.
    PLIMSOLL_UNAVAILABLE = 5,
    // The library has a bug, or the data is corrupted.
    PLIMSOLL_INTERNAL = 6,
    // The call was canceled, or what it waited for has closed.
    PLIMSOLL_CANCELED = 7,
    // The key has another version, or the lock is lost.
    PLIMSOLL_CONFLICT = 8,
    // The operation took too long.
    PLIMSOLL_TIMEOUT = 9,
    // There are too many operations at the same time.
    PLIMSOLL_RATE_LIMITED = 10,
} plimsoll_kind_t;

// Effect of a failed call on the store.
typedef enum plimsoll_outcome_t {
    // The call was no write.
    PLIMSOLL_OUTCOME_NO_WRITE = 0,
    // The write changed nothing.
    PLIMSOLL_OUTCOME_NONE = 1,
    // The write may have taken effect, or may still do so.
    PLIMSOLL_OUTCOME_UNKNOWN = 2,
} plimsoll_outcome_t;

// What has happened to a key.
typedef enum plimsoll_event_type_t {
    PLIMSOLL_EVENT_PUT = 1,
    PLIMSOLL_EVENT_DELETE = 2,
    PLIMSOLL_EVENT_EXPIRE = 3,
} plimsoll_event_type_t;

// Token with which one thread ends the waits of others. It belongs to no engine.
typedef struct plimsoll_cancel_t plimsoll_cancel_t;

// Stores of a configuration, and the threads that serve them.
typedef struct plimsoll_engine_t plimsoll_engine_t;

// Lock that renews itself until it is released or freed.
typedef struct plimsoll_lock_t plimsoll_lock_t;

// Store of an engine.
typedef struct plimsoll_store_t plimsoll_store_t;

// Update of one key, for one thread at a time. Other updates of the key wait until it succeeds or is freed.
typedef struct plimsoll_update_t plimsoll_update_t;

// Stream of the changes in a store. Each change goes to one caller.
typedef struct plimsoll_watch_t plimsoll_watch_t;

// Error of a call.
typedef struct plimsoll_error_t {
    enum plimsoll_kind_t kind;
    enum plimsoll_outcome_t outcome;
    // Whether a retry can succeed, and cannot apply a write twice.
    bool retryable;
    // Name of the kind, such as "NotFound".
    const char *kind_name;
    const char *message;
    // JSON object with details such as "reason", "version" or "index".
    const char *details;
} plimsoll_error_t;

// Result that is a JSON text.
typedef struct plimsoll_report_t {
    const char *json;
} plimsoll_report_t;

// Kind of a store, and what it supports.
typedef struct plimsoll_info_t {
    const char *id;
    // "memory", "sql", "kv.raft" or "kv.crdt".
    const char *backend;
    // "local", "linearizable" or "eventual".
    const char *consistency;
    bool durable;
    bool list;
    bool versioned;
    bool conditional_put;
    bool ttl;
    bool transact;
    bool watch;
} plimsoll_info_t;

// Entry of a store.
typedef struct plimsoll_entry_t {
    const char *key;
    // Value as JSON.
    const char *json;
    // Content of a value that is bytes or text, followed by a NUL. NULL for any other value.
    const char *bytes;
    // Number of `bytes`, without the NUL.
    size_t size;
    // Version for the option `if_version`.
    const char *version;
    // Unix time in seconds from which the entry counts as absent, or 0 for never.
    double expires_at;
    // Position after which a watch misses no change. Only from `plimsoll_get` in a store with
    // watches; otherwise NULL.
    const char *position;
} plimsoll_entry_t;

// Entries in the order of their keys.
typedef struct plimsoll_page_t {
    const struct plimsoll_entry_t *const *items;
    size_t count;
    // Option `after` for the next page.
    const char *cursor;
    // Whether another page follows. That is possible even if this one is not full.
    bool has_more;
    // Position after which a watch misses no change, or NULL in a store without watches.
    const char *position;
} plimsoll_page_t;

// Result of one write.
typedef struct plimsoll_result_t {
    // Version that a put has written, or NULL for another operation.
    const char *version;
    // Unix time in seconds at which the entry of a put expires, or 0.
    double expires_at;
    // Whether a delete has found the key.
    bool deleted;
} plimsoll_result_t;

// Operation of a transaction. This struct never grows.
typedef struct plimsoll_operation_t {
    // `PLIMSOLL_OP_PUT`, `PLIMSOLL_OP_DELETE` or `PLIMSOLL_OP_CHECK`.
    int op;
    const char *key;
    const char *json;
    // Options of this operation, without `cancel`, or NULL.
    const struct plimsoll_options_t *options;
    const void *bytes;
    // Number of `bytes`.
    size_t size;
} plimsoll_operation_t;

// One result for each operation.
typedef struct plimsoll_results_t {
    const struct plimsoll_result_t *const *items;
    size_t count;
} plimsoll_results_t;

// Change of one key.
typedef struct plimsoll_event_t {
    enum plimsoll_event_type_t type;
    const char *key;
    // New entry after a put, otherwise NULL.
    const struct plimsoll_entry_t *entry;
} plimsoll_event_t;

// All events of one write.
typedef struct plimsoll_change_t {
    const struct plimsoll_event_t *const *events;
    size_t count;
    // Position after this change.
    const char *revision;
} plimsoll_change_t;

// Options of a call. A member that is 0 or NULL is not set.
//
// Every call takes `cancel`, and names the other members that it takes. Any further one is an error.
typedef struct plimsoll_options_t {
    // `sizeof(plimsoll_options_t)`, which lets later versions add members.
    size_t size;
    // Token that ends the wait of this call.
    const struct plimsoll_cancel_t *cancel;
    // Seconds until the entry expires, or for which a lock counts as held without a renewal.
    double ttl;
    // Whether the key must be absent.
    bool if_absent;
    // Version that the key must have. NULL is no condition.
    const char *if_version;
    // Start of the keys to list or watch.
    const char *prefix;
    // Key after which a page starts, or position after which a watch starts.
    const char *after;
    // Maximum number of entries in a page: 100 by default, and at most 1000.
    size_t limit;
    // The clock error to allow for, in seconds. By default, it is the cluster's
    // `raft.clock_bound`, and 0 in an SQL store.
    double clock_bound;
    // Whether a lock stays taken until it expires if this process crashes, because its children may work on.
    bool keep_after_crash;
} plimsoll_options_t;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

// Returns the status of the node, as `plimsoll status --json` prints it for one node.
struct plimsoll_error_t *plimsoll_status(const struct plimsoll_engine_t *engine,
                                         const struct plimsoll_options_t *options,
                                         struct plimsoll_report_t **status);

// Writes all durable stores to a file for `plimsoll restore`.
//
// `left_out` gets an array with the ids of the other stores, and may be NULL.
struct plimsoll_error_t *plimsoll_backup(const struct plimsoll_engine_t *engine,
                                         const char *file,
                                         const struct plimsoll_options_t *options,
                                         struct plimsoll_report_t **left_out);

// Passes each warning and error of this process's engines to `hook`, as one line. NULL removes the hook.
//
// The hook runs on a thread of the library, one call at a time. It must return soon, and must not call
// the library. When this function returns, the former hook no longer runs. A forked child has none.
void plimsoll_on_warning(void (*hook)(void *context, bool is_error, const char *line), void *context);

// Creates a token for the option `cancel`. The result is never NULL.
struct plimsoll_cancel_t *plimsoll_cancel_new(void);

// Ends all present and future calls with this token. Do not call this in a signal handler.
//
// They fail with `PLIMSOLL_CANCELED` and the reason "canceled". A write that has started has
// the outcome unknown.
void plimsoll_cancel(const struct plimsoll_cancel_t *cancel);

// Opens the engine of a configuration file or folder.
//
// If `path` is NULL, the engine has the stores "app:cache" (memory), "app:records" (SQLite),
// "app:deployments" (Raft) and "app:sessions" (CRDT), with their data in "./.plimsoll".
struct plimsoll_error_t *plimsoll_open(const char *path,
                                       const struct plimsoll_options_t *options,
                                       struct plimsoll_engine_t **engine);

// Opens a data folder without a configuration. Each name, such as "jobs", is a Raft store.
struct plimsoll_error_t *plimsoll_open_folder(const char *folder,
                                              const struct plimsoll_options_t *options,
                                              struct plimsoll_engine_t **engine);

// Opens the engine of a configuration in JSON or YAML. Its paths start at the working directory.
struct plimsoll_error_t *plimsoll_open_text(const char *config,
                                            const struct plimsoll_options_t *options,
                                            struct plimsoll_engine_t **engine);

// Opens a client of the cluster at `addresses`, such as "a:7947,b:7947". Each name is a Raft store.
struct plimsoll_error_t *plimsoll_connect(const char *addresses,
                                          const char *secret_file,
                                          const struct plimsoll_options_t *options,
                                          struct plimsoll_engine_t **engine);

// Closes the stores, stops the node, and ends the waits for locks and watches.
//
// Other threads may still use the engine and its objects. Closing again has no effect. A lock that
// is still held keeps its entry until that expires, so release it first.
void plimsoll_close(const struct plimsoll_engine_t *engine);

// Returns a detail of an error, or NULL if it has none of that name. The error owns the result.
//
// A string has no quotes, and any other value is JSON.
const char *plimsoll_error_detail(const struct plimsoll_error_t *error, const char *name);

// Waits up to `wait` seconds for a lock; 0 means one attempt. Options: `ttl` (default: 30), `clock_bound`, `keep_after_crash`.
//
// If someone else still holds the lock then, the error is `PLIMSOLL_ALREADY_EXISTS`. No error needs
// to be resolved: the engine removes what the attempt may have written.
struct plimsoll_error_t *plimsoll_lock(const struct plimsoll_store_t *store,
                                       const char *key,
                                       double wait,
                                       const struct plimsoll_options_t *options,
                                       struct plimsoll_lock_t **lock);

// Returns the fencing token, or 0 for NULL and in a forked child. Each later holder has a greater one.
uint64_t plimsoll_lock_token(const struct plimsoll_lock_t *lock);

// Returns whether the lock counts as held at this moment. Once false, it stays false.
bool plimsoll_lock_is_held(const struct plimsoll_lock_t *lock);

// Waits up to `timeout` seconds for the end of a lock. Returns why it has ended, or NULL if it is held.
//
// The reason is "expired" or "removed" (`PLIMSOLL_CONFLICT`), or "released" or "closed"
// (`PLIMSOLL_CANCELED`). The reason "canceled" ends only the wait.
struct plimsoll_error_t *plimsoll_lock_lost(const struct plimsoll_lock_t *lock,
                                            double timeout,
                                            const struct plimsoll_options_t *options);

// Releases a lock, and waits until its entry is deleted. Fails if the lock was lost before.
//
// Releasing again does no harm. The option `cancel` ends only the wait, and the release goes on.
struct plimsoll_error_t *plimsoll_lock_release(const struct plimsoll_lock_t *lock,
                                               const struct plimsoll_options_t *options);

// Frees an object that this library has returned, with all that it points to. NULL is allowed.
//
// This closes an engine or a watch, and releases a lock in the background.
void plimsoll_free(void *object);

// Returns the store with an id such as "app:cache", and opens it if necessary.
struct plimsoll_error_t *plimsoll_store(const struct plimsoll_engine_t *engine,
                                        const char *id,
                                        const struct plimsoll_options_t *options,
                                        struct plimsoll_store_t **store);

// Describes a store.
struct plimsoll_error_t *plimsoll_info(const struct plimsoll_store_t *store, struct plimsoll_info_t **info);

// Reads the entry of a key.
//
// An absent key is the error `PLIMSOLL_NOT_FOUND`, in a store with watches with the detail "position".
struct plimsoll_error_t *plimsoll_get(const struct plimsoll_store_t *store,
                                      const char *key,
                                      const struct plimsoll_options_t *options,
                                      struct plimsoll_entry_t **entry);

// Reports whether a key is present.
struct plimsoll_error_t *plimsoll_has(const struct plimsoll_store_t *store,
                                      const char *key,
                                      const struct plimsoll_options_t *options,
                                      bool *present);

// Reads one page of entries. Options: `prefix`, `after`, `limit`.
struct plimsoll_error_t *plimsoll_list(const struct plimsoll_store_t *store,
                                       const struct plimsoll_options_t *options,
                                       struct plimsoll_page_t **page);

// Writes a JSON value without a condition. Option: `ttl`; without it, the entry never expires.
struct plimsoll_error_t *plimsoll_set(const struct plimsoll_store_t *store,
                                      const char *key,
                                      const char *json,
                                      const struct plimsoll_options_t *options);

// Writes a JSON value. Options: `ttl`, and `if_absent` or `if_version`. `result` may be NULL.
//
// A failed condition is `PLIMSOLL_ALREADY_EXISTS`, `PLIMSOLL_CONFLICT` or `PLIMSOLL_NOT_FOUND`.
struct plimsoll_error_t *plimsoll_put(const struct plimsoll_store_t *store,
                                      const char *key,
                                      const char *json,
                                      const struct plimsoll_options_t *options,
                                      struct plimsoll_result_t **result);

// Writes any `size` bytes, and is otherwise like `plimsoll_put`.
struct plimsoll_error_t *plimsoll_put_bytes(const struct plimsoll_store_t *store,
                                            const char *key,
                                            const void *bytes,
                                            size_t size,
                                            const struct plimsoll_options_t *options,
                                            struct plimsoll_result_t **result);

// Deletes a key, and reports whether it was present. Option: `if_version`. `deleted` may be NULL.
struct plimsoll_error_t *plimsoll_delete(const struct plimsoll_store_t *store,
                                         const char *key,
                                         const struct plimsoll_options_t *options,
                                         bool *deleted);

// Applies all operations, which must have different keys, or none. `results` may be NULL.
//
// The detail "index" of an error names the operation that has failed, counted from 1.
struct plimsoll_error_t *plimsoll_transact(const struct plimsoll_store_t *store,
                                           const struct plimsoll_operation_t *operations,
                                           size_t count,
                                           const struct plimsoll_options_t *options,
                                           struct plimsoll_results_t **results);

// Finds out the result of a write to a Raft store whose outcome is unknown. `results` may be NULL.
//
// The store sends the write again, and applies it at most once. If the outcome is still unknown,
// resolve the new error. A canceled write can't be resolved: read its key.
//
// Only `outcome` and `details` of the error are read, so a copy of them is enough.
struct plimsoll_error_t *plimsoll_resolve(const struct plimsoll_store_t *store,
                                          const struct plimsoll_error_t *error,
                                          const struct plimsoll_options_t *options,
                                          struct plimsoll_results_t **results);

// Starts to change a value exactly once. Call `plimsoll_update_read` and `plimsoll_update_write` until there is a result.
//
// With `keeps_deadline`, the option `ttl` applies only to a new entry. `timeout` limits waits and retries.
struct plimsoll_error_t *plimsoll_update(const struct plimsoll_store_t *store,
                                         const char *key,
                                         bool keeps_deadline,
                                         double timeout,
                                         const struct plimsoll_options_t *options,
                                         struct plimsoll_update_t **update);

// Reads the entry that the next write replaces. It is NULL if the key is absent.
struct plimsoll_error_t *plimsoll_update_read(const struct plimsoll_update_t *update,
                                              const struct plimsoll_options_t *options,
                                              struct plimsoll_entry_t **entry);

// Writes the new value. The result is NULL if nothing was written, and the update has to read again.
struct plimsoll_error_t *plimsoll_update_write(const struct plimsoll_update_t *update,
                                               const char *json,
                                               const struct plimsoll_options_t *options,
                                               struct plimsoll_result_t **result);

// Returns what an update should write, if the program's own types hold only a part of the `stored` JSON.
//
// `before` and `after` are the JSON of the program's object. Where they agree, the result is as `stored`.
// Fails with `INVALID` if a list item with parts that the object lacks may have been either edited or replaced.
struct plimsoll_error_t *plimsoll_update_merge(const char *stored,
                                               const char *before,
                                               const char *after,
                                               struct plimsoll_report_t **merged);

// Starts a watch with the next change. Options: `prefix`, and `after` to start at a position.
struct plimsoll_error_t *plimsoll_watch(const struct plimsoll_store_t *store,
                                        const struct plimsoll_options_t *options,
                                        struct plimsoll_watch_t **watch);

// Waits up to `timeout` seconds for the next change. The change is NULL once the watch is closed.
//
// After `PLIMSOLL_TIMEOUT` or the option `cancel`, the watch stays open and has lost nothing. An
// error of the store closes it, such as `PLIMSOLL_INVALID` with the reason "compacted" for a slow reader.
struct plimsoll_error_t *plimsoll_watch_next(const struct plimsoll_watch_t *watch,
                                             double timeout,
                                             const struct plimsoll_options_t *options,
                                             struct plimsoll_change_t **change);

// Returns the position after which a new watch continues this one, or NULL if it has none.
//
// Free the result with `plimsoll_free`.
char *plimsoll_watch_position(const struct plimsoll_watch_t *watch);

// Ends a watch, also for threads that wait in `plimsoll_watch_next`.
void plimsoll_watch_close(const struct plimsoll_watch_t *watch);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* PLIMSOLL_H */
