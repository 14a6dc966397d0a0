import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.Scanner;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.LongAdder;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.StandardLockInternalsDriver;
import org.apache.curator.retry.ExponentialBackoffRetry;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.data.Stat;

/**
 * Measures Curator's InterProcessMutex. The arguments are a connect string and, to make a payment under each lock, a
 * JDBC URL. Each line of input has the form "CLIENTS THREADS KEYS PROTECTION PAUSE START END", with the times in
 * milliseconds. The program prints how many locks the threads released between START and END, and how many calls they
 * made in all. It exits when the input ends.
 */
public final class CuratorPeer {
    private enum Protection { LOCK_ONLY, TOKEN, TOKEN_AND_RECORD }

    private static final Duration KEY_LIFETIME = Duration.ofDays(30);

    private final List<CuratorFramework> clients = new ArrayList<>();
    private final ConcurrentLinkedDeque<Connection> idle = new ConcurrentLinkedDeque<>();
    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final LongAdder allCycles = new LongAdder();
    private final AtomicLong requests = new AtomicLong();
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
                        input.nextInt(), input.nextInt(), input.nextInt(), Protection.values()[input.nextInt()],
                        input.nextLong(), input.nextLong(), input.nextLong());
                System.out.println(counted + " " + peer.allCycles.sumThenReset());
            }
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    private int run(
            int instances, int tasks, int keys, Protection protection, long pause, long startMillis, long endMillis)
            throws Exception {
        while (clients.size() < instances) {
            CuratorFramework client =
                    CuratorFrameworkFactory.newClient(servers, 30_000, 15_000, new ExponentialBackoffRetry(100, 3));
            client.start();
            clients.add(client);
        }
        if (protection == Protection.TOKEN_AND_RECORD) {
            repeatOneRequest();
        }

        long now = System.nanoTime();
        long start = now + startMillis * 1_000_000;
        long end = now + endMillis * 1_000_000;
        List<Future<Integer>> counts = new ArrayList<>();
        for (int next = 0; next < instances * tasks; next++) {
            int task = next;
            CuratorFramework client = clients.get(task % instances);
            counts.add(threads.submit(() -> repeat(client, task, keys, protection, pause, start, end)));
        }
        int total = 0;
        for (Future<Integer> count : counts) {
            total += count.get();
        }
        return total;
    }

    /** Sends one request twice and counts it once, so that the sum of the accounts reveals a second payment. */
    private void repeatOneRequest() throws Exception {
        Lock lock = new Lock(clients.get(0), 0, Protection.TOKEN_AND_RECORD);
        long request = requests.incrementAndGet();
        if (call(lock, request, 0) != call(lock, request, 0)) {
            throw new IllegalStateException("a repeat did not return the stored result");
        }
        allCycles.increment();
    }

    /** Returns the number of cycles that ended between start and end. */
    private int repeat(
            CuratorFramework client, int task, int keys, Protection protection, long pause, long start, long end)
            throws Exception {
        // Curator is faster with a mutex for each thread than with one that the threads share.
        Lock[] locks = new Lock[keys];
        Random random = new Random(task);
        int count = 0;
        while (true) {
            int key = database == null ? task % keys : random.nextInt(keys);
            if (locks[key] == null) {
                locks[key] = new Lock(client, key, protection);
            }
            call(locks[key], requests.incrementAndGet(), pause);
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

    /** Takes the lock, pays if there is a database, and returns the payment's result. Any error ends the program. */
    private long call(Lock lock, long request, long pause) throws Exception {
        if (!lock.mutex.acquire(1, TimeUnit.MINUTES)) {
            throw new IllegalStateException("the lock was not granted within a minute");
        }
        long result = database == null ? 0 : transact(lock, request, pause);
        lock.mutex.release();
        return result;
    }

    private long transact(Lock lock, long request, long pause) throws Exception {
        Connection connection = idle.poll();
        if (connection == null) {
            connection = DriverManager.getConnection(database);
            connection.setAutoCommit(false);
        }

        if (lock.protection != Protection.LOCK_ONLY) {
            advanceFence(connection, lock);
        }
        long balance;
        if (lock.protection == Protection.TOKEN_AND_RECORD) {
            String key = Long.toString(request);
            String fingerprint = "one cent to " + lock.account;
            String stored = findResult(connection, key, fingerprint);
            if (stored != null) {
                connection.rollback();
                idle.push(connection);
                return Long.parseLong(stored);
            }
            balance = pay(connection, lock.account, pause);
            storeResult(connection, key, fingerprint, Long.toString(balance));
        } else {
            balance = pay(connection, lock.account, pause);
        }

        connection.commit();
        idle.push(connection);
        return balance;
    }

    /**
     * Rejects a stale token. This must precede all reads, because the row's lock is what makes the next holder wait for
     * a transaction that has outlived its ZooKeeper lock. The column `commits` serves only the benchmark's check.
     */
    private static void advanceFence(Connection connection, Lock lock) throws SQLException {
        String sql = "UPDATE fences SET token = ?, commits = commits + 1 WHERE id = ? AND token < ?";
        try (PreparedStatement update = connection.prepareStatement(sql)) {
            update.setLong(1, lock.driver.token);
            update.setLong(2, lock.account);
            update.setLong(3, lock.driver.token);
            if (update.executeUpdate() != 1) {
                throw new IllegalStateException("the fencing token is stale");
            }
        }
    }

    /** Returns the stored result of an earlier request with this key, or null. */
    private static String findResult(Connection connection, String key, String fingerprint) throws SQLException {
        String sql = "SELECT fingerprint, result FROM requests WHERE request_key = ?";
        try (PreparedStatement select = connection.prepareStatement(sql)) {
            select.setString(1, key);
            ResultSet row = select.executeQuery();
            if (!row.next()) {
                return null;
            }
            if (!row.getString("fingerprint").equals(fingerprint)) {
                throw new IllegalStateException("the key belongs to another request");
            }
            return row.getString("result");
        }
    }

    private static void storeResult(Connection connection, String key, String fingerprint, String result)
            throws SQLException {
        try (PreparedStatement insert = connection.prepareStatement("INSERT INTO requests VALUES (?, ?, ?, ?)")) {
            insert.setString(1, key);
            insert.setString(2, fingerprint);
            insert.setString(3, result);
            insert.setLong(4, Instant.now().plus(KEY_LIFETIME).getEpochSecond());
            insert.executeUpdate();
        }
    }

    /** Adds a cent to the account, and returns the new balance. */
    private static long pay(Connection connection, long account, long pause) throws Exception {
        try (PreparedStatement select = connection.prepareStatement("SELECT cents FROM accounts WHERE id = ?");
                PreparedStatement update = connection.prepareStatement("UPDATE accounts SET cents = ? WHERE id = ?")) {
            select.setLong(1, account);
            ResultSet row = select.executeQuery();
            row.next();
            if (pause > 0) {
                Thread.sleep(pause);
            }
            long balance = row.getLong("cents") + 1;
            update.setLong(1, balance);
            update.setLong(2, account);
            update.executeUpdate();
            return balance;
        }
    }

    /** One thread's mutex for one account. */
    private static final class Lock {
        final int account;
        final Protection protection;
        final TokenDriver driver = new TokenDriver();
        final InterProcessMutex mutex;

        Lock(CuratorFramework client, int account, Protection protection) {
            this.account = account;
            this.protection = protection;
            String path = "/curator/" + account;
            mutex = protection == Protection.LOCK_ONLY
                    ? new InterProcessMutex(client, path)
                    : new InterProcessMutex(client, path, driver);
        }
    }

    /**
     * Takes the fencing token from the reply that creates the lock's node, which costs no round trip. The token is the
     * node's czxid. The sequence number in its name would not do, because that number restarts when ZooKeeper deletes
     * the empty parent.
     */
    private static final class TokenDriver extends StandardLockInternalsDriver {
        long token;

        @Override
        public String createsTheLock(CuratorFramework client, String path, byte[] data) throws Exception {
            Stat stat = new Stat();
            String node = client.create().storingStatIn(stat).creatingParentContainersIfNeeded()
                    .withProtection().withMode(CreateMode.EPHEMERAL_SEQUENTIAL).forPath(path);
            // If the reply was lost, Curator finds the node again by its name.
            token = stat.getCzxid() != 0 ? stat.getCzxid() : client.checkExists().forPath(node).getCzxid();
            return node;
        }
    }
}
