version: "1.0"
namespace: app

# A cluster of this node alone: no listening port, no secret, its state beside the script.
cluster:
  enabled: true
  name: local
  raft:
    data_dir: .plimsoll

entries:
  # In memory: fast, and gone with the process.
  - name: cache
    kind: store.memory

  # In the Raft engine: linearizable, durable, versioned. Its folder is made when it is first needed.
  - name: deployments
    kind: store.kv.raft
    namespace: deployments

  # In the CRDT engine: eventually consistent, each node writes by itself. Durable, in the same folder.
  - name: sessions
    kind: store.kv.crdt
    namespace: sessions
    durable: true

  # An SQLite file beside the script; its folder is made when it is first needed.
  - name: database
    kind: db.sql.sqlite
    file: .plimsoll/records.db

  # Kept in that file.
  - name: records
    kind: store.sql
    database: app:database
    table_name: records
    create_table: true
    cleanup_interval: 1m
