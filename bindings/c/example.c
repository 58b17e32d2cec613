// Moves money in a transaction while it holds a lock, and watches the change.
#include <plimsoll.h>
#include <stdio.h>
#include <stdlib.h>

static void check(plimsoll_error_t *error) {
    if (error) {
        fprintf(stderr, "%s: %s\n", error->kind_name, error->message);
        exit(1);
    }
}

// A slow cluster may apply a write without an answer in time. This finds out its result.
static plimsoll_error_t *settle(const plimsoll_store_t *store, plimsoll_error_t *error) {
    for (int tries = 0; tries < 20 && error && error->outcome == PLIMSOLL_OUTCOME_UNKNOWN; tries++) {
        plimsoll_error_t *unknown = error;
        error = plimsoll_resolve(store, unknown, NULL, NULL);
        plimsoll_free(unknown);
    }
    return error;
}

// Moves an amount. If another writer comes in between, it reads again.
static void transfer(const plimsoll_store_t *store, const char *from, const char *to, long amount) {
    for (;;) {
        plimsoll_entry_t *source, *target;
        check(plimsoll_get(store, from, NULL, &source));
        check(plimsoll_get(store, to, NULL, &target));

        char less[32], more[32];
        snprintf(less, sizeof less, "%ld", atol(source->json) - amount);
        snprintf(more, sizeof more, "%ld", atol(target->json) + amount);
        plimsoll_operation_t operations[] = {
            {PLIMSOLL_OP_PUT, from, less, .options = PLIMSOLL_OPTIONS(.if_version = source->version)},
            {PLIMSOLL_OP_PUT, to, more, .options = PLIMSOLL_OPTIONS(.if_version = target->version)},
            {PLIMSOLL_OP_CHECK, "frozen", .options = PLIMSOLL_OPTIONS(.if_absent = true)},
        };
        plimsoll_error_t *error = settle(store, plimsoll_transact(store, operations, 3, NULL, NULL));
        plimsoll_free(source);
        plimsoll_free(target);

        if (!error || error->kind != PLIMSOLL_CONFLICT) {
            check(error);
            return;
        }
        plimsoll_free(error);
    }
}

int main(void) {
    plimsoll_engine_t *engine;
    plimsoll_store_t *store;
    check(plimsoll_open(NULL, NULL, &engine));
    check(plimsoll_store(engine, "app:deployments", NULL, &store));

    // This also waits until the cluster has a leader.
    plimsoll_lock_t *lock;
    check(plimsoll_lock(store, "nightly", PLIMSOLL_FOREVER, PLIMSOLL_OPTIONS(.ttl = 300), &lock));
    check(settle(store, plimsoll_set(store, "account:a", "100", NULL)));
    check(settle(store, plimsoll_set(store, "account:b", "0", NULL)));

    // A watch after the position of a read misses no change.
    plimsoll_page_t *page;
    plimsoll_watch_t *watch;
    check(plimsoll_list(store, PLIMSOLL_OPTIONS(.prefix = "account:"), &page));
    check(plimsoll_watch(store, PLIMSOLL_OPTIONS(.prefix = "account:", .after = page->position), &watch));
    for (size_t i = 0; i < page->count; i++) {
        printf("%s has %s\n", page->items[i]->key, page->items[i]->json);
    }
    plimsoll_free(page);

    transfer(store, "account:a", "account:b", 30);
    check(plimsoll_lock_release(lock, NULL));
    plimsoll_free(lock);

    plimsoll_change_t *change;
    check(plimsoll_watch_next(watch, 60, NULL, &change));
    for (size_t i = 0; i < change->count; i++) {
        printf("%s now has %s\n", change->events[i]->key, change->events[i]->entry->json);
    }
    plimsoll_free(change);

    plimsoll_free(watch);
    plimsoll_free(store);
    plimsoll_free(engine);
    return 0;
}
