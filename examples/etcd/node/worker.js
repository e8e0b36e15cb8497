// A worker that uses Oarlock through the npm package etcd3. See docs/etcd/clients.md#java-and-nodejs.
//
// The worker holds a lock until it receives a message, and then leads an election until it receives another message.
import { on } from "node:events";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Etcd3, EtcdLockFailedError, isRecoverableError } from "etcd3";

const TTL_SECONDS = 10;
const name = process.argv[2];
const { OARLOCK_ENDPOINTS, OARLOCK_CA_FILE, OARLOCK_CLIENT_TOKEN } = process.env;

const client = new Etcd3({
  hosts: OARLOCK_ENDPOINTS.split(","), // With TLS, use DNS names. IP addresses fail.
  credentials: OARLOCK_CA_FILE && { rootCertificate: readFileSync(OARLOCK_CA_FILE) },
  auth: OARLOCK_CLIENT_TOKEN && { username: "app", password: OARLOCK_CLIENT_TOKEN },
});
const app = client.namespace("app/");

await app.put("greeting").value("hello");
console.log(`greeting: ${await app.get("greeting").string()}`);

const first = await app.if("first", "Create", "==", 0).then(app.put("first").value(name)).commit();
console.log(`first worker: ${first.succeeded}`);

// The client renews the lease. If the worker dies, its key is deleted when the lease expires.
const lease = app.lease(TTL_SECONDS);
lease.on("lost", fail);
await lease.put(`workers/${name}`).value("running");

const inbox = await app.watch().key(`inbox/${name}`).create();
const messages = on(inbox, "put");

const lock = await acquire("lock");
console.log("holding the lock");
await printNextMessage();
await lock.release();

const campaign = app.election("leader", TTL_SECONDS).campaign(name);
campaign.on("error", fail);
await campaign.wait();
console.log("elected");
await printNextMessage();
await campaign.resign();

await inbox.cancel();
await lease.revoke();
client.close();

// This library's locks have no queue, so a worker that finds the lock held has to try again.
async function acquire(key) {
  for (;;) {
    const attempt = app.lock(key).ttl(TTL_SECONDS);
    try {
      return await attempt.acquire();
    } catch (error) {
      if (!(error instanceof EtcdLockFailedError || isRecoverableError(error))) throw error;
      await attempt.release().catch(() => {}); // A request with an unknown outcome may have acquired the lock.
      await sleep(1000);
    }
  }
}

async function printNextMessage() {
  const [message] = (await messages.next()).value;
  console.log(`message: ${message.value}`);
}

function fail(error) {
  console.error(error);
  process.exit(1);
}
