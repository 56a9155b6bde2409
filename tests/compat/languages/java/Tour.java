import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import java.io.File;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/**
 * The client tour through jetcd, the official Java client of etcd, with a certificate and a login.
 *
 * <p>usage: java -cp ... Tour.java HOST:PORT CERTIFICATES (see tests/compat/secure/serve.py)
 *
 * <p>The expected responses come from etcd 3.7.1, which passes the same program.
 */
final class Tour {
    private static final long TIMEOUT_SECONDS = 60;

    private final String endpoint;
    private final String pki;
    private int checks;

    private Tour(String endpoint, String pki) {
        this.endpoint = endpoint;
        this.pki = pki;
    }

    public static void main(String[] args) throws Exception {
        var tour = new Tour(args[0], args[1]);
        try (var client = tour.connect("tour", "secret"); var root = tour.connect("root", "secret")) {
            tour.data(client);
            tour.watch(client);
            long lease = tour.lease(client);
            tour.lock(client, lease);
            tour.election(client, lease);
            tour.permissions(client, root);
        }
        System.out.println("java tour: " + tour.checks + " checks passed");
        // The client's event loop threads would delay the exit by several seconds.
        System.exit(0);
    }

    private Client connect(String user, String password) throws Exception {
        return Client.builder().endpoints("https://" + endpoint).authority("localhost")
            .user(bytes(user)).password(bytes(password))
            .sslContext(context -> context.trustManager(new File(pki, "ours.pem"))
                .keyManager(new File(pki, "client.pem"), new File(pki, "client.key")))
            .build();
    }

    private void data(Client client) throws Exception {
        var kv = client.getKVClient();
        var a = bytes("tour/a");
        wait(kv.put(a, bytes("1")));
        expectEqual("get", "tour/a=1", text(wait(kv.get(a)).getKvs()));
        var swap = new Cmp(a, Cmp.Op.EQUAL, CmpTarget.value(bytes("1")));
        for (boolean first : new boolean[] {true, false}) {
            var response = wait(kv.txn().If(swap).Then(Op.put(a, bytes("2"), PutOption.DEFAULT))
                .Else(Op.get(a, GetOption.DEFAULT)).commit());
            expectEqual("txn", first, response.isSucceeded());
        }
        expectEqual("prefix", "tour/a=2", text(wait(kv.get(bytes("tour/"), GetOption.builder().isPrefix(true).build())).getKvs()));
        expectEqual("delete", 0L, wait(kv.delete(bytes("tour/absent"))).getDeleted());
    }

    private void watch(Client client) throws Exception {
        BlockingQueue<WatchEvent> events = new LinkedBlockingQueue<>();
        var kv = client.getKVClient();
        long next = wait(kv.get(bytes("tour/a"))).getHeader().getRevision() + 1;
        var option = WatchOption.builder().isPrefix(true).withRevision(next).build();
        try (Watch.Watcher watcher = client.getWatchClient().watch(bytes("tour/watched/"), option,
                response -> events.addAll(response.getEvents()))) {
            for (int number = 0; number < 20; number++) {
                wait(kv.put(bytes("tour/watched/" + number), bytes("" + number)));
                var event = events.poll(TIMEOUT_SECONDS, TimeUnit.SECONDS);
                expectEqual("event", "tour/watched/" + number + "=" + number, text(List.of(event.getKeyValue())));
            }
        }
    }

    private long lease(Client client) throws Exception {
        var leases = client.getLeaseClient();
        long id = wait(leases.grant(60)).getID();
        expectEqual("keep alive", 60L, wait(leases.keepAliveOnce(id)).getTTL());
        wait(client.getKVClient().put(bytes("tour/leased"), bytes("1"), PutOption.builder().withLeaseId(id).build()));
        wait(leases.revoke(id));
        expectEqual("revoking a lease deletes its keys", 0L, wait(client.getKVClient().get(bytes("tour/leased"))).getCount());
        expectError("requested lease not found", leases.revoke(id));
        return wait(leases.grant(60)).getID();
    }

    private void lock(Client client, long lease) throws Exception {
        var locks = client.getLockClient();
        var held = wait(locks.lock(bytes("tour/lock"), lease)).getKey();
        long other = wait(client.getLeaseClient().grant(60)).getID();
        var waiting = locks.lock(bytes("tour/lock"), other);
        wait(locks.unlock(held));
        wait(locks.unlock(wait(waiting).getKey()));
        checks++;
    }

    private void election(Client client, long lease) throws Exception {
        var elections = client.getElectionClient();
        var name = bytes("tour/election");
        var leader = wait(elections.campaign(name, lease, bytes("me"))).getLeader();
        expectEqual("leader", "me", wait(elections.leader(name)).getKv().getValue().toString(UTF_8));
        wait(elections.resign(leader));
        expectError("NoLeaderException", elections.leader(name));
    }

    private void permissions(Client client, Client root) throws Exception {
        var kv = client.getKVClient();
        expectError("permission denied", kv.put(bytes("other"), bytes("1")));
        expectError("permission denied", kv.get(bytes("to"), GetOption.builder().isPrefix(true).build()));
        // jetcd reports only this code for a rejected login.
        var wrong = "UNAUTHENTICATED";
        try (var badLogin = connect("tour", "wrong")) {
            expectError(wrong, badLogin.getKVClient().get(bytes("tour/a")));
        }
        // The client replaces an invalidated token automatically while its password is correct.
        wait(root.getAuthClient().userChangePassword(bytes("tour"), bytes("secret")));
        expectEqual("a client logs in again", "tour/a=2", text(wait(kv.get(bytes("tour/a"))).getKvs()));
        wait(root.getAuthClient().userChangePassword(bytes("tour"), bytes("other")));
        expectError(wrong, kv.get(bytes("tour/a")));
        try (var again = connect("tour", "other")) {
            expectEqual("the new password", "tour/a=2", text(wait(again.getKVClient().get(bytes("tour/a"))).getKvs()));
        }
    }

    private static <T> T wait(CompletableFuture<T> call) throws Exception {
        return call.get(TIMEOUT_SECONDS, TimeUnit.SECONDS);
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    private static String text(List<KeyValue> kvs) {
        return String.join(" ", kvs.stream().map(kv -> kv.getKey().toString(UTF_8) + "=" + kv.getValue().toString(UTF_8)).toList());
    }

    private void expectEqual(String what, Object expected, Object got) {
        checks++;
        if (!expected.equals(got)) {
            throw new AssertionError(what + ": expected " + expected + ", got " + got);
        }
    }

    private void expectError(String text, CompletableFuture<?> call) throws Exception {
        checks++;
        try {
            var response = wait(call);
            throw new AssertionError("expected '" + text + "', got " + response);
        } catch (ExecutionException error) {
            if (!String.valueOf(error.getMessage()).contains(text)) {
                throw error;
            }
        }
    }
}
