// Tests of what is special to C. The conformance cases cover the operations themselves.
#define _GNU_SOURCE
#include <dirent.h>
#include <plimsoll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(condition) check(condition, __LINE__, #condition)
#define OK(call) expect(call, __LINE__, 0, "")
// The text is a part of the message or of the details.
#define FAILS(call, kind, text) expect(call, __LINE__, PLIMSOLL_##kind, text)
#define WRITES_NOTHING(call, kind, text) CHECK(FAILS(call, kind, text) == PLIMSOLL_OUTCOME_NONE)

static plimsoll_engine_t *engine;
static plimsoll_store_t *store;

static void check(bool holds, int line, const char *text) {
    if (!holds) {
        fprintf(stderr, "api.c:%d: %s\n", line, text);
        _exit(1);
    }
}

static plimsoll_outcome_t expect(plimsoll_error_t *error, int line, unsigned kind, const char *text) {
    check(error || !kind, line, "no error");
    if (!error) return PLIMSOLL_OUTCOME_NO_WRITE;
    check(error->kind == kind && (strstr(error->message, text) || strstr(error->details, text)), line, error->message);
    plimsoll_outcome_t outcome = error->outcome;
    plimsoll_free(error);
    return outcome;
}

static void null_arguments_are_invalid(void) {
    plimsoll_store_t *other = store;
    plimsoll_entry_t *entry;
    plimsoll_page_t *page;
    plimsoll_info_t *info;
    plimsoll_watch_t *watch;
    plimsoll_change_t *change;
    plimsoll_lock_t *lock;
    bool flag = true;
    FAILS(plimsoll_open(NULL, NULL, NULL), INVALID, "NULL");
    FAILS(plimsoll_store(NULL, "app:cache", NULL, &other), INVALID, "engine is NULL");
    CHECK(!other);
    FAILS(plimsoll_store(engine, NULL, NULL, &other), INVALID, "id is NULL");
    FAILS(plimsoll_info(NULL, &info), INVALID, "store is NULL");
    FAILS(plimsoll_get(store, NULL, NULL, &entry), INVALID, "key is NULL");
    FAILS(plimsoll_get(store, "k", NULL, NULL), INVALID, "NULL");
    FAILS(plimsoll_has(NULL, "k", NULL, &flag), INVALID, "store is NULL");
    CHECK(!flag);
    FAILS(plimsoll_list(NULL, NULL, &page), INVALID, "store is NULL");
    WRITES_NOTHING(plimsoll_set(store, "k", NULL, NULL), INVALID, "json is NULL");
    WRITES_NOTHING(plimsoll_put_bytes(store, "k", NULL, 1, NULL, NULL), INVALID, "bytes is NULL");
    WRITES_NOTHING(plimsoll_delete(store, NULL, NULL, NULL), INVALID, "key is NULL");
    WRITES_NOTHING(plimsoll_transact(store, NULL, 1, NULL, NULL), INVALID, "operations is NULL");
    FAILS(plimsoll_resolve(store, NULL, NULL, NULL), INVALID, "error is NULL");
    FAILS(plimsoll_watch(NULL, NULL, &watch), INVALID, "store is NULL");
    FAILS(plimsoll_watch_next(NULL, 0, NULL, &change), INVALID, "watch is NULL");
    FAILS(plimsoll_lock(store, NULL, 0, NULL, &lock), INVALID, "key is NULL");
    FAILS(plimsoll_lock_lost(NULL, 0, NULL), INVALID, "lock is NULL");
    FAILS(plimsoll_lock_release(NULL, NULL), INVALID, "lock is NULL");
    CHECK(!plimsoll_lock_token(NULL) && !plimsoll_lock_is_held(NULL));
    CHECK(!plimsoll_watch_position(NULL) && !plimsoll_error_detail(NULL, "reason"));
    plimsoll_watch_close(NULL);
    plimsoll_cancel(NULL);
    plimsoll_close(NULL);
    plimsoll_free(NULL);
}

static void wrong_text_is_invalid(void) {
    plimsoll_page_t *page;
    WRITES_NOTHING(plimsoll_set(store, "k\xff", "1", NULL), INVALID, "key is not UTF-8");
    WRITES_NOTHING(plimsoll_set(store, "k", "\"\xff\"", NULL), INVALID, "json is not UTF-8");
    FAILS(plimsoll_list(store, PLIMSOLL_OPTIONS(.prefix = "\xff"), &page), INVALID, "prefix is not UTF-8");
    WRITES_NOTHING(plimsoll_set(store, "k", "hello", NULL), INVALID, "not valid JSON");
    WRITES_NOTHING(plimsoll_set(store, "k", "", NULL), INVALID, "not valid JSON");
    WRITES_NOTHING(plimsoll_set(store, "k", "null", NULL), INVALID, "null");
    WRITES_NOTHING(plimsoll_set(store, "k", "[12345678901234567890]", NULL), INVALID, "rounded");
    static char deep[1000001];
    memset(deep, '[', sizeof deep / 2);
    memset(deep + sizeof deep / 2, ']', sizeof deep / 2);
    WRITES_NOTHING(plimsoll_set(store, "k", deep, NULL), INVALID, "deeper");
    OK(plimsoll_set(store, "k", "\xef\xbb\xbf{\r\n}\r\n", NULL));
}

static void option_that_a_call_would_ignore_is_invalid(void) {
    WRITES_NOTHING(plimsoll_set(store, "k", "1", PLIMSOLL_OPTIONS(.if_absent = true)), INVALID, "if_absent");
    WRITES_NOTHING(plimsoll_delete(store, "k", PLIMSOLL_OPTIONS(.if_absent = true), NULL), INVALID, "if_absent");
    WRITES_NOTHING(plimsoll_put(store, "k", "1", PLIMSOLL_OPTIONS(.if_version = ""), NULL), INVALID, "version");
    WRITES_NOTHING(plimsoll_set(store, "k", "1", &(plimsoll_options_t){.ttl = 1}), INVALID, "options.size");

    struct {
        plimsoll_options_t known;
        uint64_t later;
    } newer = {{.size = sizeof newer}, 0};
    OK(plimsoll_set(store, "k", "1", &newer.known));
    newer.later = 1;
    WRITES_NOTHING(plimsoll_set(store, "k", "1", &newer.known), INVALID, "newer");
    plimsoll_options_t older = {.size = sizeof older, .keep_after_crash = true};
    WRITES_NOTHING(plimsoll_set(store, "k", "1", &older), INVALID, "keep_after_crash");
    older.size = offsetof(plimsoll_options_t, keep_after_crash);
    OK(plimsoll_set(store, "k", "1", &older));

    const plimsoll_operation_t wrong[] = {
        {.op = 0, .key = "k"},
        {.op = PLIMSOLL_OP_PUT, .key = "k"},
        {.op = PLIMSOLL_OP_PUT, .key = "k", .json = "1", .bytes = "", .size = 0},
        {.op = PLIMSOLL_OP_DELETE, .key = "k", .json = "1"},
        {.op = PLIMSOLL_OP_CHECK, .key = "k"},
    };
    for (size_t i = 0; i < sizeof wrong / sizeof *wrong; i++) {
        WRITES_NOTHING(plimsoll_transact(store, &wrong[i], 1, NULL, NULL), INVALID, "\"index\":1");
    }
}

static void bytes_come_back_without_json(void) {
    plimsoll_operation_t put = {PLIMSOLL_OP_PUT, "b", .bytes = "hi", .size = 2};
    OK(plimsoll_put_bytes(store, "a", "\0\xff", 2, NULL, NULL));
    OK(plimsoll_transact(store, &put, 1, NULL, NULL));
    OK(plimsoll_put_bytes(store, "c", NULL, 0, NULL, NULL));
    OK(plimsoll_set(store, "d", "\"a\\nb\"", NULL));
    OK(plimsoll_set(store, "e", "1", NULL));
    WRITES_NOTHING(plimsoll_put_bytes(store, "f", "", SIZE_MAX, NULL, NULL), INVALID, "limit");

    plimsoll_page_t *page;
    OK(plimsoll_list(store, NULL, &page));
    const plimsoll_entry_t *const *items = page->items;
    CHECK(page->count == 5 && items[0]->size == 2 && !memcmp(items[0]->bytes, "\0\xff", 3));
    CHECK(!strcmp(items[1]->json, "{\"$plimsoll\":\"bytes\",\"hex\":\"6869\"}"));
    CHECK(items[2]->size == 0 && !strcmp(items[2]->bytes, ""));
    CHECK(!strcmp(items[3]->bytes, "a\nb") && !items[4]->bytes);
    plimsoll_free(page);
}

static void watch_continues_after_an_absent_key_and_after_another_watch(void) {
    plimsoll_entry_t *entry;
    plimsoll_watch_t *watch;
    plimsoll_change_t *change;
    plimsoll_error_t *absent = plimsoll_get(store, "k", NULL, &entry);
    CHECK(absent->kind == PLIMSOLL_NOT_FOUND && !plimsoll_error_detail(absent, "reason"));
    OK(plimsoll_set(store, "k", "1", NULL));
    OK(plimsoll_set(store, "k", "2", NULL));

    char *position = NULL;
    for (char digit = '1'; digit <= '2'; digit++) {
        const char *after = position ? position : plimsoll_error_detail(absent, "position");
        OK(plimsoll_watch(store, PLIMSOLL_OPTIONS(.after = after), &watch));
        OK(plimsoll_watch_next(watch, 60, NULL, &change));
        CHECK(change->events[0]->entry->json[0] == digit);
        plimsoll_free(change);
        plimsoll_watch_close(watch);
        OK(plimsoll_watch_next(watch, 60, NULL, &change));
        CHECK(!change);
        plimsoll_free(position);
        position = plimsoll_watch_position(watch);
        plimsoll_free(watch);
    }
    plimsoll_free(position);
    plimsoll_free(absent);
}

static void *cancel_soon(void *token) {
    usleep(50000);
    plimsoll_cancel(token);
    return NULL;
}

static void another_thread_cancels_each_kind_of_wait(void) {
    plimsoll_watch_t *watch;
    plimsoll_change_t *change;
    plimsoll_lock_t *lock, *second;
    OK(plimsoll_lock(store, "lock", 0, NULL, &lock));
    OK(plimsoll_watch(store, PLIMSOLL_OPTIONS(.prefix = "k"), &watch));
    for (int kind = 0; kind < 3; kind++) {
        pthread_t thread;
        plimsoll_cancel_t *token = plimsoll_cancel_new();
        const plimsoll_options_t *options = PLIMSOLL_OPTIONS(.cancel = token);
        CHECK(!pthread_create(&thread, NULL, cancel_soon, token));
        FAILS(kind == 0   ? plimsoll_watch_next(watch, PLIMSOLL_FOREVER, options, &change)
              : kind == 1 ? plimsoll_lock(store, "lock", PLIMSOLL_FOREVER, options, &second)
                          : plimsoll_lock_lost(lock, PLIMSOLL_FOREVER, options),
              CANCELED, "canceled");
        pthread_join(thread, NULL);
        WRITES_NOTHING(plimsoll_set(store, "k", "1", options), CANCELED, "canceled");
        plimsoll_free(token);
    }
    OK(plimsoll_set(store, "k", "2", NULL));
    OK(plimsoll_watch_next(watch, 60, NULL, &change));
    CHECK(!strcmp(change->events[0]->entry->json, "2") && plimsoll_lock_is_held(lock));
    plimsoll_free(change);
    plimsoll_free(watch);

    // Neither the freed lock nor the canceled attempt keeps the key.
    plimsoll_free(lock);
    OK(plimsoll_lock(store, "lock", 20, NULL, &second));
    plimsoll_free(second);
}

static void objects_outlive_their_engine(void) {
    plimsoll_watch_t *watch;
    plimsoll_change_t *change;
    plimsoll_lock_t *lock;
    OK(plimsoll_lock(store, "lock", 0, NULL, &lock));
    OK(plimsoll_watch(store, PLIMSOLL_OPTIONS(.prefix = "k"), &watch));
    plimsoll_free(engine);
    engine = NULL;
    FAILS(plimsoll_watch_next(watch, PLIMSOLL_FOREVER, NULL, &change), CANCELED, "");
    FAILS(plimsoll_lock_lost(lock, PLIMSOLL_FOREVER, NULL), CANCELED, "");
    WRITES_NOTHING(plimsoll_set(store, "k", "1", NULL), UNAVAILABLE, "");
    plimsoll_free(store);
    store = NULL;
    plimsoll_free(watch);
    plimsoll_free(lock);
}

static void forked_child_gets_errors_and_opens_again(void) {
    plimsoll_lock_t *lock;
    OK(plimsoll_lock(store, "lock", 0, NULL, &lock));
    pid_t child = fork();
    if (child == 0) {
        alarm(60);
        WRITES_NOTHING(plimsoll_set(store, "k", "1", NULL), INVALID, "forked");
        CHECK(!plimsoll_lock_is_held(lock));
        plimsoll_free(lock);
        plimsoll_free(store);
        plimsoll_free(engine);
        OK(plimsoll_open(NULL, NULL, &engine));
        OK(plimsoll_store(engine, "app:deployments", NULL, &store));
        OK(plimsoll_set(store, "child", "1", NULL));
        _exit(0);
    }
    int status;
    bool present;
    CHECK(waitpid(child, &status, 0) == child && status == 0);
    OK(plimsoll_has(store, "child", NULL, &present));
    CHECK(present && plimsoll_lock_is_held(lock));
    plimsoll_free(lock);
}

// The kernel sends SIGPIPE to the thread that writes to a broken socket.
static void sigpipe_in_any_thread_of_the_engine_is_harmless(void) {
    signal(SIGPIPE, SIG_DFL);
    OK(plimsoll_set(store, "k", "1", NULL));
    int count = 0;
    DIR *threads = opendir("/proc/self/task");
    for (struct dirent *thread; (thread = readdir(threads));) {
        int id = atoi(thread->d_name);
        if (id && id != getpid()) count += !syscall(SYS_tgkill, getpid(), id, SIGPIPE);
    }
    closedir(threads);
    CHECK(count > 0);
    OK(plimsoll_set(store, "k", "2", NULL));
    CHECK(signal(SIGPIPE, SIG_DFL) == SIG_DFL);
}

static void open_in_new_folder(void) {
    char folder[] = "test-XXXXXX";
    CHECK(mkdtemp(folder) && !chdir(folder));
    OK(plimsoll_open(NULL, NULL, &engine));
    OK(plimsoll_store(engine, "app:deployments", NULL, &store));
}

static void write_at_exit(void) {
    OK(plimsoll_set(store, "k", "1", NULL));
    plimsoll_free(store);
    plimsoll_free(engine);
}

static void count_warning(void *count, bool is_error, const char *line) { *(int *)count += !is_error && strstr(line, "PLIMSOLL_CONFIG"); }

static void hook_gets_the_warning_about_an_ignored_configuration(void) {
    plimsoll_engine_t *other;
    int count = 0;
    plimsoll_on_warning(count_warning, &count);
    setenv("PLIMSOLL_CONFIG", "app.yaml", 1);
    OK(plimsoll_open(NULL, NULL, &other));
    plimsoll_free(other);
    unsetenv("PLIMSOLL_CONFIG");
    plimsoll_on_warning(NULL, NULL);
    CHECK(count == 1);
}

int main(void) {
    void (*const tests[])(void) = {
        null_arguments_are_invalid,
        wrong_text_is_invalid,
        option_that_a_call_would_ignore_is_invalid,
        bytes_come_back_without_json,
        watch_continues_after_an_absent_key_and_after_another_watch,
        another_thread_cancels_each_kind_of_wait,
        objects_outlive_their_engine,
        hook_gets_the_warning_about_an_ignored_configuration,
        sigpipe_in_any_thread_of_the_engine_is_harmless,
        forked_child_gets_errors_and_opens_again,
    };
    alarm(300);
    for (size_t i = 0; i < sizeof tests / sizeof *tests; i++) {
        open_in_new_folder();
        tests[i]();
        plimsoll_free(store);
        plimsoll_free(engine);
    }
    open_in_new_folder();
    atexit(write_at_exit);
    printf("%zu tests of the C API passed\n", sizeof tests / sizeof *tests);
    return 0;
}
