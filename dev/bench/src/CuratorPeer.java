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
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;

/**
 * Measures Curator's InterProcessMutex. The arguments are a connect string and, to make a payment under each lock, a
 * JDBC URL. For each line "CLIENTS THREADS KEYS PAUSE_MILLISECONDS MILLISECONDS" of input, the program prints how many
 * locks the threads acquired and released in that time. It exits when the input ends.
 */
public final class CuratorPeer {
    private final List<CuratorFramework> clients = new ArrayList<>();
    private final ConcurrentLinkedDeque<Connection> idle = new ConcurrentLinkedDeque<>();
    private final ExecutorService threads = Executors.newCachedThreadPool();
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
                System.out.println(
                        peer.run(input.nextInt(), input.nextInt(), input.nextInt(), input.nextLong(), input.nextLong()));
            }
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private int run(int instances, int tasks, int keys, long pause, long millis) throws Exception {
        while (clients.size() < instances) {
            CuratorFramework client =
                    CuratorFrameworkFactory.newClient(servers, 30_000, 15_000, new ExponentialBackoffRetry(100, 3));
            client.start();
            clients.add(client);
        }
        long end = System.nanoTime() + millis * 1_000_000;
        List<Future<Integer>> counts = new ArrayList<>();
        for (int next = 0; next < instances * tasks; next++) {
            int task = next;
            counts.add(threads.submit(() -> repeat(clients.get(task % instances), task, keys, pause, end)));
        }
        int total = 0;
        for (Future<Integer> count : counts) {
            total += count.get();
        }
        return total;
    }

    /** Returns the number of cycles that ended in time. */
    private int repeat(CuratorFramework client, int task, int keys, long pause, long end) throws Exception {
        // Curator is faster with a mutex for each thread than with one that the threads share.
        InterProcessMutex[] mutexes = new InterProcessMutex[keys];
        Random random = new Random(task);
        for (int count = 0; ; count++) {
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
            if (System.nanoTime() - end >= 0) {
                return count;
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
