import io.debezium.embedded.Connect;
import io.debezium.engine.DebeziumEngine;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Collection;
import java.util.Collections;
import java.util.HashMap;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.connect.data.Field;
import org.apache.kafka.connect.data.Struct;

/** Debezium's embedded engine with batched upserts. Like Conveyor, it folds the changes of a key. */
public class Replica {
  /** The arguments are the ports of the source and of the copy. */
  public static void main(String[] ports) throws SQLException {
    var settings = new Properties();
    settings.put("name", "replica");
    settings.put("topic.prefix", "replica");
    settings.put("connector.class", "io.debezium.connector.postgresql.PostgresConnector");
    settings.put("offset.storage", "org.apache.kafka.connect.storage.MemoryOffsetBackingStore");
    settings.put("database.hostname", "127.0.0.1");
    settings.put("database.port", ports[0]);
    settings.put("database.user", "postgres");
    settings.put("database.dbname", "postgres");
    settings.put("plugin.name", "pgoutput");
    settings.put("publication.name", "peers");
    settings.put("snapshot.mode", "no_data");
    settings.put("poll.interval.ms", "10");
    var copy = DriverManager.getConnection(
        "jdbc:postgresql://127.0.0.1:" + ports[1] + "/debezium?user=postgres&reWriteBatchedInserts=true");
    copy.setAutoCommit(false);
    DebeziumEngine.create(Connect.class).using(settings).notifying((events, committer) -> {
      var tables = new HashMap<String, Map<Object, Struct>>();
      for (var event : events) {
        var change = (Struct) event.value().value();
        tables.computeIfAbsent(change.getStruct("source").getString("table"), name -> new HashMap<>())
            .put(event.value().key(), change.getStruct("after"));
      }
      try {
        for (var table : tables.entrySet()) upsert(copy, table.getKey(), table.getValue().values());
        copy.commit();
      } catch (SQLException error) {
        throw new IllegalStateException(error);
      }
      for (var event : events) committer.markProcessed(event);
      committer.markBatchFinished();
    }).using((success, message, error) -> {
      System.err.println(message);
      System.exit(1);
    }).build().run();
  }

  /** The first column is the key. */
  static void upsert(Connection copy, String table, Collection<Struct> rows) throws SQLException {
    var names = rows.iterator().next().schema().fields().stream().map(Field::name).toList();
    var sql = "INSERT INTO %s VALUES (%s) ON CONFLICT (%s) DO UPDATE SET %s".formatted(
        table, String.join(",", Collections.nCopies(names.size(), "?")), names.get(0),
        String.join(",", names.stream().map(name -> name + " = excluded." + name).toList()));
    try (var statement = copy.prepareStatement(sql)) {
      for (var row : rows) {
        for (int at = 0; at < names.size(); at++) statement.setObject(at + 1, row.get(names.get(at)));
        statement.addBatch();
      }
      statement.executeBatch();
    }
  }
}
