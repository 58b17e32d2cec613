// Driver for bindings/conformance.
#define _POSIX_C_SOURCE 200809L
#include <inttypes.h>
#include <plimsoll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { MEMBERS_MAX = 16, STAGED_MAX = 64 };

// The strings of a request: names and values in turn, and then NULL.
typedef struct {
    char *line;
    const char *strings[2 * MEMBERS_MAX + 1];
    plimsoll_options_t options;
} request_t;

static plimsoll_engine_t *engine;
static plimsoll_store_t *store;
static plimsoll_watch_t *watch;
static plimsoll_lock_t *lock;
static plimsoll_error_t *last_error;
static request_t staged[STAGED_MAX];
static size_t staged_count;

static const char *member(const request_t *request, const char *name) {
    for (const char *const *pair = request->strings; *pair; pair += 2) {
        if (!strcmp(pair[0], name)) return pair[1];
    }
    return NULL;
}

static bool is(const request_t *request, const char *name, const char *value) {
    return member(request, name) && !strcmp(member(request, name), value);
}

static double number(const request_t *request, const char *name, double otherwise) {
    return member(request, name) ? atof(member(request, name)) : otherwise;
}

// Unescapes the strings of a line in place.
static request_t parse(char *line) {
    request_t request = {.line = line};
    for (size_t count = 0; count < 2 * MEMBERS_MAX && (line = strchr(line, '"')); count++) {
        char *end = ++line;
        request.strings[count] = end;
        for (; *line != '"'; line++) *end++ = *line == '\\' ? *++line : *line;
        line++;
        *end = '\0';
    }
    request.options = *PLIMSOLL_OPTIONS(
        .ttl = number(&request, "ttl", 0), .limit = (size_t)number(&request, "limit", 0),
        .if_absent = is(&request, "if_absent", "true"), .if_version = member(&request, "if_version"),
        .prefix = member(&request, "prefix"), .after = member(&request, "after"));
    return request;
}

// Each member ends with a comma. `END` closes an object after them.
#define END "\"\":0}"

static void print_text(const char *name, const char *text) {
    if (!text) return;
    printf("\"%s\":\"", name);
    for (const unsigned char *c = (const unsigned char *)text; *c; c++) {
        printf(*c < ' ' || *c == '"' || *c == '\\' ? "\\u%04x" : "%c", *c);
    }
    printf("\",");
}

static void print_flag(const char *name, bool flag) { printf("\"%s\":%s,", name, flag ? "true" : "false"); }

static void print_entry(const char *before, const plimsoll_entry_t *entry, const char *after) {
    if (!entry) return;
    printf("%s{\"value\":%s,", before, entry->json);
    print_text("key", entry->key);
    print_text("version", entry->version);
    if (entry->expires_at) printf("\"expires_at\":%f,", entry->expires_at);
    printf(END "%s", after);
}

// Defines the function for an `op`. It prints the members of its answer, unless it returns an error.
#define OP(name) static plimsoll_error_t *op_##name(const request_t *request)
#define TRY(call)                           \
    do {                                    \
        plimsoll_error_t *error_ = (call);  \
        if (error_) return error_;          \
    } while (0)
#define KEY member(request, "key")
#define OPTIONS (&request->options)

OP(open) {
    plimsoll_engine_t *opened;
    const char *given;
    if ((given = member(request, "folder"))) TRY(plimsoll_open_folder(given, NULL, &opened));
    else if ((given = member(request, "value"))) TRY(plimsoll_open_text(given, NULL, &opened));
    else if ((given = member(request, "addresses"))) TRY(plimsoll_connect(given, member(request, "secret_file"), NULL, &opened));
    else TRY(plimsoll_open(member(request, "config"), NULL, &opened));
    plimsoll_free(engine);
    engine = opened;
    return NULL;
}

OP(store) {
    plimsoll_store_t *opened;
    TRY(plimsoll_store(engine, member(request, "id"), NULL, &opened));
    plimsoll_free(store);
    store = opened;
    return NULL;
}

OP(get) {
    plimsoll_entry_t *entry;
    plimsoll_error_t *error = plimsoll_get(store, KEY, NULL, &entry);
    if (error && error->kind != PLIMSOLL_NOT_FOUND) return error;
    if (entry) {
        printf("\"value\":%s,", entry->json);
        print_entry("\"entry\":", entry, ",");
        print_text("position", entry->position);
    }
    plimsoll_free(error);
    plimsoll_free(entry);
    return NULL;
}

OP(put) {
    plimsoll_result_t *result;
    TRY(plimsoll_put(store, KEY, member(request, "value"), OPTIONS, &result));
    print_text("version", result->version);
    plimsoll_free(result);
    return NULL;
}

OP(list) {
    plimsoll_page_t *page;
    TRY(plimsoll_list(store, OPTIONS, &page));
    printf("\"items\":[");
    for (size_t i = 0; i < page->count; i++) print_entry(i ? "," : "", page->items[i], "");
    printf("],");
    print_text("cursor", page->cursor);
    print_flag("has_more", page->has_more);
    print_text("position", page->position);
    plimsoll_free(page);
    return NULL;
}

OP(watch) {
    plimsoll_watch_t *started;
    TRY(plimsoll_watch(store, OPTIONS, &started));
    plimsoll_free(watch);
    watch = started;
    return NULL;
}

OP(next) {
    static const char *const types[] = {NULL, "put", "delete", "expire"};
    plimsoll_change_t *change;
    TRY(plimsoll_watch_next(watch, number(request, "timeout", 0), NULL, &change));
    print_text("revision", change->revision);
    printf("\"events\":[");
    for (size_t i = 0; i < change->count; i++) {
        printf(i ? ",{" : "{");
        print_text("type", types[change->events[i]->type]);
        print_text("key", change->events[i]->key);
        print_entry("\"entry\":", change->events[i]->entry, ",");
        printf(END);
    }
    printf("],");
    plimsoll_free(change);
    return NULL;
}

OP(lock) {
    plimsoll_lock_t *acquired;
    TRY(plimsoll_lock(store, KEY, number(request, "wait", PLIMSOLL_FOREVER), OPTIONS, &acquired));
    plimsoll_free(lock);
    lock = acquired;
    printf("\"token\":%" PRIu64 ",", plimsoll_lock_token(lock));
    return NULL;
}

static plimsoll_error_t *describe(void) {
    plimsoll_info_t *info;
    TRY(plimsoll_info(store, &info));
    print_text("id", info->id);
    print_text("backend", info->backend);
    print_text("consistency", info->consistency);
    print_flag("durable", info->durable);
    print_flag("conditional_put", info->conditional_put);
    print_flag("transact", info->transact);
    print_flag("watch", info->watch);
    plimsoll_free(info);
    return NULL;
}

static plimsoll_error_t *transact(void) {
    plimsoll_operation_t operations[STAGED_MAX];
    for (size_t i = 0; i < staged_count; i++) {
        const request_t *request = &staged[i];
        int op = is(request, "type", "put")      ? PLIMSOLL_OP_PUT
                 : is(request, "type", "delete") ? PLIMSOLL_OP_DELETE
                                                 : PLIMSOLL_OP_CHECK;
        operations[i] = (plimsoll_operation_t){op, KEY, member(request, "value"), .options = OPTIONS};
    }
    plimsoll_results_t *results;
    plimsoll_error_t *error = plimsoll_transact(store, operations, staged_count, NULL, &results);
    while (staged_count) free(staged[--staged_count].line);
    TRY(error);
    printf("\"results\":[");
    for (size_t i = 0; i < results->count; i++) {
        const plimsoll_result_t *result = results->items[i];
        const char *flag = result->deleted || operations[i].op == PLIMSOLL_OP_CHECK ? "true" : "false";
        printf(result->version ? "%s\"%s\"" : "%s%s", i ? "," : "", result->version ? result->version : flag);
    }
    printf("],");
    plimsoll_free(results);
    return NULL;
}

OP(update) {
    const char *ttl = member(request, "ttl"), *initial = member(request, "initial_ttl"), *rival = member(request, "rival");
    plimsoll_update_t *update;
    plimsoll_entry_t *entry;
    plimsoll_result_t *result = NULL;
    plimsoll_error_t *error = plimsoll_update(store, KEY, !ttl, 30, PLIMSOLL_OPTIONS(.ttl = atof(ttl ? ttl : initial ? initial : "0")), &update);
    for (int calls = 1; !error && !result && !(error = plimsoll_update_read(update, NULL, &entry)); calls++) {
        char json[100];
        snprintf(json, sizeof json, "\"%s%s\"", entry ? (const char *)entry->bytes : "", member(request, "append"));
        plimsoll_free(entry);
        if (calls == 1 && rival && plimsoll_set(store, KEY, rival, NULL)) abort();
        error = plimsoll_update_write(update, json, NULL, &result);
        if (result) printf("\"value\":%s,\"calls\":%d,", json, calls);
    }
    plimsoll_free(result);
    plimsoll_free(update);
    return error;
}

static plimsoll_error_t *op_report(const char *file) {
    plimsoll_report_t *report;
    plimsoll_error_t *error = file ? plimsoll_backup(engine, file, NULL, &report) : plimsoll_status(engine, NULL, &report);
    if (report) printf("\"%s\":%s,", file ? "left_out" : "status", report->json);
    plimsoll_free(report);
    return error;
}

static plimsoll_error_t *answer(request_t *request) {
#define IS(name) is(request, "op", name)
    if (IS("open")) return op_open(request);
    if (IS("store")) return op_store(request);
    if (IS("update")) return op_update(request);
    if (IS("status") || IS("backup")) return op_report(member(request, "file"));
    if (IS("info")) return describe();
    if (IS("get") || IS("entry")) return op_get(request);
    if (IS("set")) return plimsoll_set(store, KEY, member(request, "value"), OPTIONS);
    if (IS("put")) return op_put(request);
    if (IS("list")) return op_list(request);
    if (IS("transact")) return transact();
    if (IS("watch")) return op_watch(request);
    if (IS("next")) return op_next(request);
    if (IS("lock")) return op_lock(request);
    if (IS("lost")) return plimsoll_lock_lost(lock, number(request, "timeout", 0), NULL);
    if (IS("release")) return plimsoll_lock_release(lock, NULL);
    if (IS("resolve")) return plimsoll_resolve(store, last_error, NULL, NULL);

    bool ok = true;
    if (IS("has")) TRY(plimsoll_has(store, KEY, NULL, &ok));
    else if (IS("delete")) TRY(plimsoll_delete(store, KEY, OPTIONS, &ok));
    else if (IS("held")) ok = plimsoll_lock_is_held(lock);
    else if (IS("unwatch")) plimsoll_watch_close(watch);
    else if (IS("close")) plimsoll_close(engine);
    else if (IS("stage") && staged_count < STAGED_MAX) staged[staged_count++] = *request, request->line = NULL;
    else if (IS("hello")) printf("\"lacks\":[\"loops\"],");
    else abort();
    print_flag("ok", ok);
    return NULL;
}

int main(void) {
    static const char *const outcomes[] = {NULL, "none", "unknown"};
    char *line = NULL;
    for (size_t size = 0; getline(&line, &size, stdin) > 0; line = NULL) {
        request_t request = parse(line);
        printf("{");
        plimsoll_error_t *error = answer(&request);
        if (error) {
            print_text("error", error->kind_name);
            print_text("message", error->message);
            print_text("outcome", outcomes[error->outcome]);
            print_flag("retryable", error->retryable);
            printf("\"details\":%s,", error->details);
            plimsoll_free(last_error);
            last_error = error;
        }
        puts(END);
        fflush(stdout);
        free(request.line);
    }
    free(line);
    void *objects[] = {last_error, lock, watch, store, engine};
    for (size_t i = 0; i < sizeof objects / sizeof *objects; i++) plimsoll_free(objects[i]);
    return 0;
}
