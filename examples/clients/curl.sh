#!/bin/sh
# Uses a store with curl. Each write prints its status code.
set -eu
store=127.0.0.1:7949/v1/stores/app:deployments
status() { curl -sS -o /dev/null -w '%{http_code}\n' "$@"; }
field() { sed -n "s/.*\"$1\":\"\([^\"]*\)\".*/\1/p"; }

# Create a key only if it is absent: 201, and then 412.
status -X PUT "$store/entries/web/replicas?ttl=3600" -H 'If-None-Match: *' -d 2
status -X PUT "$store/entries/web/replicas" -H 'If-None-Match: *' -d 3

# Compare and set: 200, and then 412. Without the inner quotes, curl would drop the header if the variable were empty.
version=$(curl -sS "$store/entries/web/replicas" | field version)
status -X PUT "$store/entries/web/replicas" -H "If-Match: \"$version\"" -d 3
status -X DELETE "$store/entries/web/replicas" -H "If-Match: \"$version\""

# With a request id, the repetition of a write gets the first answer: 201 both times.
session=$(curl -sS -X POST "$store/sessions" | field session)
for _ in 1 2; do
    status -X PUT "$store/entries/web/image" -H 'If-None-Match: *' -H "Idempotency-Key: $session/1" -d '{"tag": "v2"}'
done

# List in pages of one entry.
cursor=$(curl -sS "$store/entries?prefix=web/&limit=1" | field cursor)
curl -sS -G "$store/entries?prefix=web/&limit=1" --data-urlencode "after=$cursor"

# Watch the changes since the first version, for two seconds. curl then exits with 28.
curl -sN --max-time 2 "$store/changes?prefix=web/&after=$version" || [ $? -eq 28 ]
