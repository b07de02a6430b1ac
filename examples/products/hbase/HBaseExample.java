import java.util.*;
import org.apache.hadoop.hbase.TableName;
import org.apache.hadoop.hbase.client.*;
import org.apache.hadoop.hbase.util.Bytes;

/** No row is lost, and a backup master takes over. */
public class HBaseExample extends ProductClient {
    static final TableName TABLE = TableName.valueOf("main");
    static final byte[] FAMILY = Bytes.toBytes("f");
    Connection connection;
    Admin admin;
    Table table;

    public static void main(String[] args) throws Exception {
        new HBaseExample().serve();
    }

    void setUp() throws Exception {
        retry("the meta table", () -> zklab("cli stat /hbase/meta-region-server"));
        connection = ConnectionFactory.createConnection();
        admin = connection.getAdmin();
        createTable(TABLE);
        table = connection.getTable(TABLE);
    }

    void request(long id) throws Exception {
        table.put(new Put(Bytes.toBytes(id)).addColumn(FAMILY, FAMILY, Bytes.toBytes(id)));
    }

    /** Locates the meta table, as each new client does. */
    void coordinate(long id) throws Exception {
        connection.getRegionLocator(TableName.META_TABLE_NAME).getRegionLocation(new byte[0], true);
    }

    String failOver() throws Exception {
        int old = master(), next = 3 - old;
        zklab("kill master" + old);
        await("the backup master", () -> master() == next);
        createTable(TableName.valueOf("table" + acknowledged.size()));
        zklab("start master" + old);
        await("a new backup master", () -> admin.getBackupMasters().size() == 1);
        return "master " + next + " took over and created a table";
    }

    String verify() throws Exception {
        var found = new ArrayList<Long>();
        try (var rows = table.getScanner(FAMILY)) {
            rows.forEach(row -> found.add(Bytes.toLong(row.value())));
        }
        checkIds("the table", found);
        return acknowledged.size() + " rows were read";
    }

    void damage() throws Exception {
        table.delete(new Delete(Bytes.toBytes(acknowledged.iterator().next())));
    }

    int master() throws Exception {
        return admin.getMaster().getPort() - 16000;
    }

    void createTable(TableName name) throws Exception {
        var family = ColumnFamilyDescriptorBuilder.of(FAMILY);
        admin.createTable(TableDescriptorBuilder.newBuilder(name).setColumnFamily(family).build());
    }
}
