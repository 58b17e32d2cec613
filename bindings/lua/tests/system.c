/* What the tests need and Lua lacks: processes, signals, a second state, SQLite, and a clock that stands still. */
#define _GNU_SOURCE
#include <lauxlib.h>
#include <lualib.h>
#include <signal.h>
#include <sqlite3.h>
#include <stdatomic.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

/* Unix time in milliseconds, or 0 for the real time. */
static _Atomic long long clock_ms;

/* Replaces the function of the C library, if this file is preloaded. */
int clock_gettime(clockid_t clock, struct timespec *time) {
    long long ms = clock_ms;
    if (clock != CLOCK_REALTIME || ms == 0) return syscall(SYS_clock_gettime, clock, time);
    *time = (struct timespec){ms / 1000, ms % 1000 * 1000000};
    return 0;
}

static int set_clock(lua_State *lua) {
    clock_ms = luaL_checknumber(lua, 1);
    return 0;
}

/* Returns 0 in the child, which the system ends after a minute. */
static int fork_process(lua_State *lua) {
    fflush(NULL);
    pid_t child = fork();
    if (child == 0) alarm(60);
    lua_pushinteger(lua, child);
    return 1;
}

/* Returns true if the child has exited with the code 0. */
static int wait_for(lua_State *lua) {
    int status = -1;
    waitpid(luaL_checkinteger(lua, 1), &status, 0);
    lua_pushboolean(lua, status == 0);
    return 1;
}

/* Does what Ctrl-C does, after a number of seconds. */
static int interrupt_after(lua_State *lua) {
    struct sigevent event = {.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGINT};
    timer_t timer;
    timer_create(CLOCK_MONOTONIC, &event, &timer);
    timer_settime(timer, 0, &(struct itimerspec){.it_value.tv_sec = luaL_checkinteger(lua, 1)}, NULL);
    return 0;
}

/* Runs code in a new state, and closes the state. */
static int run_and_close(lua_State *lua) {
    lua_State *other = luaL_newstate();
    luaL_openlibs(other);
    if (luaL_dostring(other, luaL_checkstring(lua, 1))) return luaL_error(lua, "%s", lua_tostring(other, -1));
    lua_close(other);
    return 0;
}

/* Runs a statement on a file with the system's SQLite, and returns the number of changed rows. */
static int sql(lua_State *lua) {
    sqlite3 *database;
    if (sqlite3_open(luaL_checkstring(lua, 1), &database) || sqlite3_exec(database, luaL_checkstring(lua, 2), NULL, NULL, NULL)) {
        return luaL_error(lua, "%s", sqlite3_errmsg(database));
    }
    lua_pushinteger(lua, sqlite3_changes(database));
    sqlite3_close(database);
    return 1;
}

int luaopen_system(lua_State *lua) {
    const luaL_Reg functions[] = {
        {"set_clock", set_clock},           {"fork", fork_process}, {"wait_for", wait_for}, {"interrupt_after", interrupt_after},
        {"run_and_close", run_and_close},   {"sql", sql},
    };
    lua_newtable(lua);
    for (size_t i = 0; i < sizeof functions / sizeof *functions; i++) {
        lua_pushcfunction(lua, functions[i].func);
        lua_setfield(lua, -2, functions[i].name);
    }
    return 1;
}
