import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.kv.GetResponse;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import io.etcd.jetcd.Watch;
import io.grpc.stub.StreamObserver;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * What programs with jetcd do while somebody else switches the mode of the namespace.
 *
 * <p>{@code java Switches.java HOST:PORT,…} prints a line for each success and each error, and ends with its standard
 * input.
 */
public class Switches {
  /** Keeps the load low: other clients share the machine. */
  static final long PAUSE_MS = 50;
  /** How long a request may take. */
  static final long PATIENCE_S = 30;

  static final ByteSequence NUMBER = bytes("java/number");
  static volatile boolean ended = false;
  static Client client;

  public static void main(String[] arguments) throws Exception {
    String[] endpoints = Arrays.stream(arguments[0].split(",")).map(host -> "http://" + host).toArray(String[]::new);
    client = Client.builder().endpoints(endpoints).build();
    // The first request loads the library's classes, which can take longer than a request may on a busy machine.
    client.getKVClient().get(NUMBER).get();
    start("put", Switches::write);
    start("get", Switches::read);
    start("watch", Switches::watch);
    start("lease", Switches::lease);
    start("lock", Switches::lock);
    System.in.readAllBytes();
    ended = true;
    say("end");
    System.exit(0);
  }

  interface Task {
    void run() throws Exception;
  }

  static void start(String what, Task task) {
    Thread thread = new Thread(() -> {
      try {
        task.run();
      } catch (Exception error) {
        wrong(what, error);
      }
    });
    thread.setDaemon(true);
    thread.start();
  }

  static void say(String what, Object... words) {
    System.out.println(what + Arrays.stream(words).map(word -> " " + word).reduce("", String::concat));
  }

  static void wrong(String what, Throwable error) {
    Throwable cause = error instanceof ExecutionException ? error.getCause() : error;
    say("error " + what, cause.toString().replace('\n', ' '));
  }

  /** Makes a request and prints how it went. */
  static boolean attempt(String what, Callable<Object> request) throws InterruptedException {
    try {
      say(what, request.call());
      return true;
    } catch (Exception error) {
      wrong(what, error);
      return false;
    } finally {
      Thread.sleep(PAUSE_MS);
    }
  }

  static <T> T wait(CompletableFuture<T> answer) throws Exception {
    return answer.get(PATIENCE_S, TimeUnit.SECONDS);
  }

  static ByteSequence bytes(String text) {
    return ByteSequence.from(text, StandardCharsets.UTF_8);
  }

  static void write() throws Exception {
    for (int number = 1; !ended; ) {
      int next = number;
      boolean done = attempt("put", () -> {
        wait(client.getKVClient().put(NUMBER, bytes(String.valueOf(next))));
        return next;
      });
      number += done ? 1 : 0;
    }
  }

  static void read() throws Exception {
    while (!ended) {
      attempt("get", () -> {
        List<KeyValue> found = wait(client.getKVClient().get(NUMBER)).getKvs();
        return found.isEmpty() ? 0 : found.get(0).getValue();
      });
    }
  }

  /** Reads the present state and continues from there, again whenever the watch ends. */
  static void watch() throws Exception {
    while (!ended) {
      attempt("watch", () -> {
        GetResponse found = wait(client.getKVClient().get(NUMBER));
        found.getKvs().forEach(kv -> say("watch", kv.getValue()));
        CompletableFuture<Object> end = new CompletableFuture<>();
        WatchOption option = WatchOption.builder().withRevision(found.getHeader().getRevision() + 1).build();
        try (Watch.Watcher watcher = client.getWatchClient().watch(NUMBER, option, Watch.listener(
            answer -> {
              for (WatchEvent event : answer.getEvents()) {
                say("watch", event.getKeyValue().getValue());
              }
            },
            end::completeExceptionally,
            () -> end.complete("ended")))) {
          return end.get();
        }
      });
    }
  }

  /** Prints the renewals of a lease. */
  static void keep(String what, long lease) {
    client.getLeaseClient().keepAlive(lease, new StreamObserver<LeaseKeepAliveResponse>() {
      @Override
      public void onNext(LeaseKeepAliveResponse answer) {
        say(what, answer.getTTL());
      }

      @Override
      public void onError(Throwable error) {
        wrong(what, error);
      }

      @Override
      public void onCompleted() {
        say("error " + what, "the client gave up its renewals");
      }
    });
  }

  /** Keeps one value for as long as the program runs. */
  static void lease() throws Exception {
    long lease = wait(client.getLeaseClient().grant(10)).getID();
    wait(client.getKVClient().put(bytes("java/leased"), bytes("here"), PutOption.builder().withLeaseId(lease).build()));
    keep("lease", lease);
  }

  /** Holds a lock for as long as the program runs, while another session tries to get it. */
  static void lock() throws Exception {
    ByteSequence name = bytes("java/lock");
    long holder = wait(client.getLeaseClient().grant(10)).getID();
    wait(client.getLockClient().lock(name, holder));
    say("lock", "held");
    keep("hold", holder);
    while (!ended) {
      attempt("lock", () -> {
        long other = wait(client.getLeaseClient().grant(10)).getID();
        try {
          client.getLockClient().lock(name, other).get(1, TimeUnit.SECONDS);
          return "stolen";
        } catch (TimeoutException late) {
          return "refused";
        } finally {
          // The request waits at the server until its lease is gone.
          wait(client.getLeaseClient().revoke(other));
        }
      });
    }
  }
}
