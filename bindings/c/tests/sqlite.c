// A host with its own SQLite on the file of an SQL store. Usage: sqlite JOURNAL_MODE early|late
//
// An early host is in a transaction while the first engine opens.
#define _GNU_SOURCE
#include <plimsoll.h>
#include <sqlite3.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(condition) ((condition) ? (void)0 : (fprintf(stderr, "sqlite.c:%d: %s\n", __LINE__, #condition), _exit(1)))
#define RUN(database, sql) CHECK(sqlite3_exec(database, sql, NULL, NULL, NULL) == SQLITE_OK)
#define INSERT "INSERT INTO orders VALUES (zeroblob(300))"

static sqlite3 *open_database(int access) {
    sqlite3 *database;
    CHECK(sqlite3_open_v2(".plimsoll/records.db", &database, access, NULL) == SQLITE_OK);
    return database;
}

// Returns the result code of a statement in another process.
static int run_elsewhere(const char *program, const char *sql) {
    int status;
    pid_t child = fork();
    if (child == 0) _exit(execl(program, program, sql, (char *)NULL));
    CHECK(waitpid(child, &status, 0) == child && WIFEXITED(status));
    return WEXITSTATUS(status);
}

int main(int count, char **arguments) {
    const int writing = SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE;
    const char *program = arguments[0];
    if (count == 2) return sqlite3_exec(open_database(writing), arguments[1], NULL, NULL, NULL);

    char text[100];
    snprintf(text, sizeof text, "PRAGMA journal_mode = %s; CREATE TABLE orders (text)", arguments[1]);
    CHECK(mkdir(".plimsoll", 0700) == 0 && run_elsewhere(program, text) == SQLITE_OK);
    sqlite3 *host, *early = strcmp(arguments[2], "early") == 0 ? open_database(writing) : NULL;
    plimsoll_engine_t *engine;
    plimsoll_store_t *store;
    if (early) RUN(early, "BEGIN IMMEDIATE");
    CHECK(!plimsoll_open(NULL, NULL, &engine));
    if (early) RUN(early, "COMMIT");
    CHECK(!plimsoll_store(engine, "app:records", NULL, &store));
    CHECK(run_elsewhere(program, "BEGIN EXCLUSIVE") == SQLITE_OK);

    for (int number = 0; number < 20; number++) {
        snprintf(text, sizeof text, "k%d", number);
        CHECK(!plimsoll_set(store, text, "1", NULL));
        RUN(host = open_database(writing), INSERT);
        sqlite3_close(host);
    }

    // An early or read-only descriptor takes the shared lock, and another one upgrades it.
    sqlite3 *reader = early ? early : open_database(SQLITE_OPEN_READONLY);
    RUN(reader, "BEGIN; SELECT * FROM orders");
    RUN(host = open_database(writing), "BEGIN; " INSERT);
    sqlite3_close(reader);

    // The host keeps its lock through a fork and a close.
    bool is_present;
    CHECK(run_elsewhere(program, INSERT) == SQLITE_BUSY);
    CHECK(!plimsoll_has(store, "k0", NULL, &is_present) && is_present);
    plimsoll_free(store);
    plimsoll_free(engine);
    CHECK(run_elsewhere(program, INSERT) == SQLITE_BUSY);
    RUN(host, "COMMIT");
    CHECK(run_elsewhere(program, INSERT) == SQLITE_OK);

    char **row;
    const char *summary = "SELECT (SELECT count(*) FROM orders) || ' ' || (SELECT count(*) FROM records) || ' ' || "
                          "integrity_check FROM pragma_integrity_check";
    CHECK(sqlite3_get_table(host, summary, &row, NULL, NULL, NULL) == SQLITE_OK && strcmp(row[1], "22 20 ok") == 0);
    return 0;
}
