// A worker that uses Oarlock through jetcd. See docs/etcd/clients.md#connect-with-jetcd.
//
// The worker holds a lock until it receives a message, and then leads an election until it receives another message.
import static io.etcd.jetcd.common.exception.EtcdExceptionFactory.toEtcdException;
import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.common.exception.ErrorCode;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;

final long TTL_SECONDS = 10;

void main(String[] arguments) throws Exception {
    try (Client client = connect()) {
        work(client, arguments[0]);
    }
}

Client connect() throws SSLException {
    String caFile = System.getenv("OARLOCK_CA_FILE");
    String token = System.getenv("OARLOCK_CLIENT_TOKEN");
    var builder = Client.builder().endpoints(System.getenv("OARLOCK_ENDPOINTS").split(","));
    if (caFile != null) builder.sslContext(tls -> tls.trustManager(new File(caFile)));
    if (token != null) builder.user(bytes("app")).password(bytes(token));
    return builder.build();
}

void work(Client client, String name) throws Exception {
    var kv = client.getKVClient();
    kv.put(bytes("app/greeting"), bytes("hello")).get();
    var greeting = kv.get(bytes("app/greeting")).get().getKvs().getFirst();
    IO.println("greeting: " + greeting.getValue().toString(UTF_8));

    var first = kv.txn()
        .If(new Cmp(bytes("app/first"), Cmp.Op.EQUAL, CmpTarget.createRevision(0)))
        .Then(Op.put(bytes("app/first"), bytes(name), PutOption.DEFAULT))
        .commit().get();
    IO.println("first worker: " + first.isSucceeded());

    // The client renews the lease. If the worker dies, its keys are deleted when the lease expires.
    long lease = client.getLeaseClient().grant(TTL_SECONDS).get().getID();
    var keepAlive = client.getLeaseClient().keepAlive(lease, Observers.<LeaseKeepAliveResponse>builder()
        .onCompleted(this::leaseLost)
        .onError(error -> {
            if (toEtcdException(error).getErrorCode() == ErrorCode.NOT_FOUND) leaseLost();
        })
        .build());
    kv.put(bytes("app/workers/" + name), bytes("running"), PutOption.builder().withLeaseId(lease).build()).get();

    var messages = new LinkedBlockingQueue<String>();
    var fromNow = WatchOption.builder().withRevision(first.getHeader().getRevision() + 1).build();
    client.getWatchClient().watch(bytes("app/inbox/" + name), fromNow, response ->
        response.getEvents().forEach(event -> messages.add(event.getKeyValue().getValue().toString(UTF_8))));

    var lock = retry(() -> client.getLockClient().lock(bytes("app/lock"), lease));
    IO.println("holding the lock");
    IO.println("message: " + messages.take());
    client.getLockClient().unlock(lock.getKey()).get();

    var campaign = retry(() -> client.getElectionClient().campaign(bytes("app/leader"), lease, bytes(name)));
    IO.println("elected");
    IO.println("message: " + messages.take());
    client.getElectionClient().resign(campaign.getLeader()).get();

    keepAlive.close();
    client.getLeaseClient().revoke(lease).get();
}

// Without its lease, the worker neither holds the lock nor leads the election.
void leaseLost() {
    System.err.println("the lease has expired or was revoked");
    System.exit(1);
}

// A waiting call fails if its member stops. Repeating the call with the same lease is safe.
<T> T retry(Supplier<CompletableFuture<T>> call) throws Exception {
    while (true) {
        try {
            return call.get().get();
        } catch (ExecutionException error) {
            if (toEtcdException(error.getCause()).getErrorCode() != ErrorCode.UNAVAILABLE) throw error;
            Thread.sleep(1000);
        }
    }
}

ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
}
