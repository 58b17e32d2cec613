// This test writes to the file of an SQL store through the system's SQLite too, and fails if a write is lost.
package main

// #cgo LDFLAGS: -lsqlite3
// #include <sqlite3.h>
// static int run(const char *sql) {
//     sqlite3 *database;
//     int code = sqlite3_open(".plimsoll/records.db", &database) || sqlite3_exec(database, sql, 0, 0, 0);
//     int changes = sqlite3_changes(database);
//     return sqlite3_close(database) || code ? -1 : changes;
// }
import "C"

import (
	"context"
	"fmt"
	"log"

	"plimsoll"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	ctx := context.Background()
	engine, err := plimsoll.Open(ctx, "")
	check(err)
	defer engine.Close()
	store, err := engine.Store(ctx, "app:records")
	check(err)
	update := C.CString("UPDATE records SET value = CAST('2' AS BLOB)")
	for count := 1; count <= 20; count++ {
		var value int
		check(store.Set(ctx, fmt.Sprint(count), 1))
		changed := int(C.run(update))
		check(store.Get(ctx, fmt.Sprint(count), &value))
		if changed != count || value != 2 {
			log.Fatalf("the host has changed %d of %d rows, and the store reads %d", changed, count, value)
		}
	}
}
