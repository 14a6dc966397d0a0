import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.Scanner;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.LongAdder;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;

/**
 * Measures Curator's InterProcessMutex. The arguments are a connect string and, to make a payment under each lock, a
 * JDBC URL. Each line of input has the form "CLIENTS THREADS KEYS PAUSE START END", with the times in milliseconds. The
 * program prints how many locks the threads released between START and END, and how many they released in all. It exits
 * when the input ends.
 */
public final class CuratorPeer {
    private final List<CuratorFramework> clients = new ArrayList<>();
    private final ConcurrentLinkedDeque<Connection> idle = new ConcurrentLinkedDeque<>();
    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final LongAdder allCycles = new LongAdder();
    private final String servers;
    private final String database;

    private CuratorPeer(String servers, String database) {
        this.servers = servers;
        this.database = database;
    }

    public static void main(String[] args) {
        try {
            CuratorPeer peer = new CuratorPeer(args[0], args.length > 1 ? args[1] : null);
            Scanner input = new Scanner(System.in);
            while (input.hasNextInt()) {
                int counted = peer.run(
                        input.nextInt(), input.nextInt(), input.nextInt(),
                        input.nextLong(), input.nextLong(), input.nextLong());
                System.out.println(counted + " " + peer.allCycles.sumThenReset());
            }
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private int run(int instances, int tasks, int keys, long pause, long startMillis, long endMillis) throws Exception {
        while (clients.size() < instances) {
            CuratorFramework client =
                    CuratorFrameworkFactory.newClient(servers, 30_000, 15_000, new ExponentialBackoffRetry(100, 3));
            client.start();
            clients.add(client);
        }
        long now = System.nanoTime();
        long start = now + startMillis * 1_000_000;
        long end = now + endMillis * 1_000_000;
        List<Future<Integer>> counts = new ArrayList<>();
        for (int next = 0; next < instances * tasks; next++) {
            int task = next;
            counts.add(threads.submit(() -> repeat(clients.get(task % instances), task, keys, pause, start, end)));
        }
        int total = 0;
        for (Future<Integer> count : counts) {
            total += count.get();
        }
        return total;
    }

    /** Returns the number of cycles that ended between start and end. */
    private int repeat(CuratorFramework client, int task, int keys, long pause, long start, long end) throws Exception {
        // Curator is faster with a mutex for each thread than with one that the threads share.
        InterProcessMutex[] mutexes = new InterProcessMutex[keys];
        Random random = new Random(task);
        int count = 0;
        while (true) {
            int key = database == null ? task % keys : random.nextInt(keys);
            if (mutexes[key] == null) {
                mutexes[key] = new InterProcessMutex(client, "/curator/" + key);
            }
            if (!mutexes[key].acquire(1, TimeUnit.MINUTES)) {
                throw new IllegalStateException("the lock was not granted within a minute");
            }
            if (database != null) {
                pay(key, pause);
            }
            mutexes[key].release();
            allCycles.increment();

            long now = System.nanoTime();
            if (now - end >= 0) {
                return count;
            }
            if (now - start >= 0) {
                count++;
            }
        }
    }

    private void pay(long account, long pause) throws Exception {
        Connection connection = idle.poll();
        if (connection == null) {
            connection = DriverManager.getConnection(database);
            connection.setAutoCommit(false);
        }
        try (PreparedStatement select = connection.prepareStatement("SELECT cents FROM accounts WHERE id = ?");
                PreparedStatement update = connection.prepareStatement("UPDATE accounts SET cents = ? WHERE id = ?")) {
            select.setLong(1, account);
            ResultSet balance = select.executeQuery();
            balance.next();
            if (pause > 0) {
                Thread.sleep(pause);
            }
            update.setLong(1, balance.getLong("cents") + 1);
            update.setLong(2, account);
            update.executeUpdate();
        }
        connection.commit();
        idle.push(connection);
    }
}
