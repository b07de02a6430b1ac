import com.fasterxml.jackson.databind.*;
import java.util.*;

/** Each acknowledged document is on all replicas, and the ZooKeeper status page is right. */
public class SolrExample extends ProductClient {
    static final String COLLECTIONS = "admin/collections?action=";
    final ObjectMapper json = new ObjectMapper();

    public static void main(String[] args) throws Exception {
        new SolrExample().serve();
    }

    void setUp() throws Exception {
        await("two nodes", () -> cluster(1).get("live_nodes").size() == 2
            && cluster(2).get("live_nodes").size() == 2);
        get(1, COLLECTIONS + "CREATE&name=main&numShards=1&replicationFactor=2");
        awaitReplicas();
    }

    void request(long id) throws Exception {
        http(url(1 + new Random().nextInt(2)) + "main/update", "[{\"id\":\"" + id + "\"}]");
    }

    void coordinate(long id) throws Exception {
        get(1, COLLECTIONS + "MODIFYCOLLECTION&collection=main&property.x=" + id);
    }

    String failOver() throws Exception {
        awaitReplicas();
        int old = leader(1), next = 3 - old;
        zklab("kill solr" + old);
        await("a new shard leader", () -> leader(next) == next);
        zklab("start solr" + old);
        awaitReplicas();
        return "the shard leader moved from node " + old + " to " + next;
    }

    String verify() throws Exception {
        awaitReplicas();
        get(1, "main/update?commit=true");
        for (int node : List.of(1, 2)) {
            var ids = get(node, "main/select?q=*:*&distrib=false&rows=100000").findValues("id");
            checkIds("the replica on node " + node, ids.stream().map(JsonNode::asLong).toList());
        }
        JsonNode page = get(1, "admin/zookeeper/status").get("zkStatus");
        var roles = json.readTree(zklab("status --json")).findValuesAsText("role");
        check(page.get("status").asText().equals("green")
            && page.findValuesAsText("zk_server_state").equals(roles), "wrong status: " + page);
        return acknowledged.size() + " documents are on both replicas; the status page is right";
    }

    void damage() throws Exception {
        http(url(1) + "main/update", "{\"delete\":\"" + Collections.min(acknowledged) + "\"}");
    }

    void awaitReplicas() throws Exception {
        for (int node : List.of(1, 2)) {
            await("active replicas",
                () -> cluster(node).at("/collections/main/health").asText().equals("GREEN"));
        }
    }

    int leader(int node) throws Exception {
        return cluster(node).findParent("leader").get("base_url").asText().contains("8981") ? 1 : 2;
    }

    JsonNode cluster(int node) throws Exception {
        return get(node, COLLECTIONS + "CLUSTERSTATUS").get("cluster");
    }

    JsonNode get(int node, String path) throws Exception {
        return json.readTree(http(url(node) + path, null));
    }

    static String url(int node) {
        return "http://127.0.0.1:898" + node + "/solr/";
    }
}
