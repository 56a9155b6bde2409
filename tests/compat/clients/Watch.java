import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.options.WatchOption;
import io.grpc.netty.GrpcSslContexts;
import java.io.File;

/** Watches the key "key" from revision 1 with jetcd, and prints each value. Arguments: HOST:PORT and the CA's file. */
class Watch {
    public static void main(String[] arguments) throws Exception {
        var tls = GrpcSslContexts.forClient().trustManager(new File(arguments[1])).build();
        var key = ByteSequence.from("key".getBytes());
        var builder = Client.builder().endpoints("https://" + arguments[0]).authority("localhost").sslContext(tls);
        // By default a client also pings while it has no call. This one has none after its first.
        var idle = builder.build();
        idle.getKVClient().get(key).get();
        builder.build().getWatchClient().watch(key, WatchOption.builder().withRevision(1).build(),
            response -> response.getEvents().forEach(event -> System.out.println(event.getKeyValue().getValue())),
            error -> {
                error.printStackTrace();
                Runtime.getRuntime().halt(1);
            });
        Thread.currentThread().join();
        idle.close();
    }
}
