// Prints each change of the keys "jobs/…" once, even if the node restarts.
const { client, pauseOrThrow } = require("./store.cjs");

async function main() {
  let version = "";
  for (;;) {
    try {
      for await (const change of client().Watch({ store: "app:deployments", prefix: "jobs/", after: version })) {
        if (!version) console.log("watching");
        for (const event of change.events) console.log(event.kind, event.key);
        version = change.version;
      }
    } catch (error) {
      await pauseOrThrow(error);
    }
  }
}

main();
