import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.common.exception.CompactedException;
import io.etcd.jetcd.common.exception.ErrorCode;
import io.etcd.jetcd.common.exception.EtcdException;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import io.etcd.jetcd.watch.WatchEvent;
import io.etcd.jetcd.watch.WatchResponse;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.Future;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Collectors;

/** The client for jetcd. The library resumes watches and renews leases by itself. */
public final class JetcdClient {
    private static final long TTL_SECONDS = 45;
    private static final long TIMEOUT_SECONDS = 15;
    private static final long LOCK_WAIT_SECONDS = 2;
    private static final long CONSUMER_NANOS_PER_BYTE = 250;

    private final Client client;
    private final Map<String, Watch.Watcher> watchers = new HashMap<>();
    private final Map<String, ByteSequence> lockKeys = new HashMap<>();

    private JetcdClient(String endpoints) {
        client = Client.builder()
            .target("ip:///" + endpoints)
            .maxInboundMessageSize(Integer.MAX_VALUE)
            .keepaliveTimeout(Duration.ofSeconds(TTL_SECONDS))
            .build();
    }

    public static void main(String[] arguments) {
        JetcdClient application = new JetcdClient(arguments[0]);
        Scanner commands = new Scanner(System.in, UTF_8);
        while (commands.hasNextLine()) {
            try {
                record("ok", application.execute(commands.nextLine().split(" ")));
            } catch (Exception error) {
                record("error", error);
            }
        }
        System.exit(0);
    }

    private Object execute(String[] words) throws Exception {
        switch (words[0]) {
            case "put" -> {
                return await(client.getKVClient().put(bytes(words[1]), bytes(words[1]))).getHeader().getRevision();
            }
            case "get" -> {
                return await(client.getKVClient().get(bytes(words[1]))).getKvs().getFirst().getModRevision();
            }
            case "lock" -> {
                return lock(words[1]);
            }
            case "unlock" -> await(client.getLockClient().unlock(lockKeys.get(words[1])));
            case "watch" -> watch(words[1], bytes(words[2]), Long.parseLong(words[3]));
            case "cancel" -> watchers.get(words[1]).close();
            case "lease" -> lease(bytes(words[1]));
            default -> throw new IllegalArgumentException(words[0]);
        }
        return "";
    }

    private void watch(String name, ByteSequence prefix, long revision) {
        WatchOption option = WatchOption.builder()
            .isPrefix(true)
            .withRevision(revision)
            .withProgressNotify(true)
            .build();
        Watch.Listener listener = Watch.listener(
            response -> consume(name, response),
            error -> {
                if (error instanceof CompactedException compacted) {
                    record("ended", name, "compacted", compacted.getCompactedRevision());
                } else {
                    record("broken", name, error);
                }
            },
            () -> record("ended", name, "closed"));
        watchers.put(name, client.getWatchClient().watch(prefix, option, listener));
    }

    private static void consume(String name, WatchResponse response) {
        for (WatchEvent event : response.getEvents()) {
            KeyValue pair = event.getKeyValue();
            int size = pair.getValue().size();
            record("event", name, event.getEventType(), pair.getModRevision(), pair.getKey().toString(UTF_8), size);
            LockSupport.parkNanos(size * CONSUMER_NANOS_PER_BYTE);
        }
        record("header", name, response.getHeader().getRevision(), response.getHeader().getRaftTerm());
    }

    private void lease(ByteSequence key) throws Exception {
        long lease = await(client.getLeaseClient().grant(TTL_SECONDS)).getID();
        await(client.getKVClient().put(key, key, PutOption.builder().withLeaseId(lease).build()));
        var observer = Observers.<LeaseKeepAliveResponse>builder()
            .onNext(_ -> record("renewed"))
            .onError(error -> {
                if (error instanceof EtcdException known && known.getErrorCode() == ErrorCode.NOT_FOUND) {
                    record("lost");
                }
            });
        client.getLeaseClient().keepAlive(lease, observer.build());
    }

    /** The lock service can only wait for a lock, so a lock that does not come soon counts as busy. */
    private String lock(String owner) throws Exception {
        long lease = await(client.getLeaseClient().grant(TTL_SECONDS)).getID();
        try {
            var pending = client.getLockClient().lock(bytes("/locks/jetcd"), lease);
            lockKeys.put(owner, pending.get(LOCK_WAIT_SECONDS, SECONDS).getKey());
        } catch (TimeoutException _) {
            await(client.getLeaseClient().revoke(lease));
            return "busy";
        }
        client.getLeaseClient().keepAlive(lease, Observers.observer(_ -> {}));
        return "held";
    }

    private static <T> T await(Future<T> call) throws Exception {
        return call.get(TIMEOUT_SECONDS, SECONDS);
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    private static void record(Object... words) {
        String line = Arrays.stream(words).map(String::valueOf).collect(Collectors.joining(" "));
        System.out.println(line.replace('\n', ' '));
    }
}
