import java.io.StringReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Properties;
import java.util.Set;
import java.util.TreeMap;
import org.apache.zookeeper.server.quorum.flexible.QuorumHierarchical;

/** Prints, for each file, the members and all quorums that Apache ZooKeeper's parser finds in it. */
public class MemberLists {
    public static void main(String[] files) throws Exception {
        System.setProperty("zookeeper.multiAddress.enabled", "true");
        for (String file : files) {
            Properties lines = new Properties();
            lines.load(new StringReader(Files.readString(Path.of(file))));
            QuorumHierarchical list = new QuorumHierarchical(lines);
            List<Long> voters = new ArrayList<>(new TreeMap<>(list.getVotingMembers()).keySet());
            StringBuilder quorums = new StringBuilder();
            for (int subset = 0; subset < 1 << voters.size(); subset++) {
                Set<Long> ids = new HashSet<>();
                for (int index = 0; index < voters.size(); index++) {
                    if ((subset >> index & 1) == 1) {
                        ids.add(voters.get(index));
                    }
                }
                quorums.append(list.containsQuorum(ids) ? 'Q' : '-');
            }
            System.out.println(new TreeMap<>(list.getAllMembers()) + " " + quorums);
        }
    }
}
