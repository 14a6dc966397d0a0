import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.api.ACLProvider;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessReadWriteLock;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.data.ACL;

/** Obeys lines such as "acquire read" on the path that it is given, and answers each with one word. */
public class CuratorLocks {
    public static void main(String[] args) throws Exception {
        var builder = CuratorFrameworkFactory.builder()
                .connectString(args[0])
                .sessionTimeoutMs(60_000)
                .ensembleTracker(false)
                .retryPolicy(new RetryForever(100));
        var chrootAcl = new ArrayList<ACL>();
        if (args.length > 2) {
            builder.authorization("digest", args[2].getBytes()).aclProvider(new ACLProvider() {
                public List<ACL> getDefaultAcl() {
                    return chrootAcl;
                }

                public List<ACL> getAclForPath(String path) {
                    return chrootAcl;
                }
            });
        }
        var client = builder.build();
        client.start();
        client.blockUntilConnected();
        chrootAcl.addAll(client.getACL().forPath("/"));
        var both = new InterProcessReadWriteLock(client, args[1]);
        Map<String, InterProcessMutex> locks = Map.of(
                "mutex", new InterProcessMutex(client, args[1]), "read", both.readLock(), "write", both.writeLock());
        System.out.println("ready");
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ");
            InterProcessMutex lock = locks.get(words[1]);
            if (words[0].equals("release")) {
                lock.release();
                System.out.println("released");
            } else {
                int seconds = words[0].equals("try") ? 0 : 60;
                System.out.println(lock.acquire(seconds, TimeUnit.SECONDS) ? "held" : "busy");
            }
        }
        client.close();
    }
}
