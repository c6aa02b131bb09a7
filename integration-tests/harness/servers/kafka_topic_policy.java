import java.util.Map;
import org.apache.kafka.common.errors.PolicyViolationException;
import org.apache.kafka.server.policy.CreateTopicPolicy;

/**
 * Limits the settings of new topics, as managed Kafka services do. For topics named "managed-*",
 * segment.bytes must be at least 50 MiB. For topics named "locked-*", it cannot be set.
 */
public class ManagedTopicPolicy implements CreateTopicPolicy {
    public void validate(RequestMetadata request) {
        String segment = request.configs().get("segment.bytes");
        if (request.topic().startsWith("managed-")
                && segment != null
                && Long.parseLong(segment) < 50 * 1024 * 1024) {
            throw new PolicyViolationException("segment.bytes must be at least 52428800");
        }
        if (request.topic().startsWith("locked-") && segment != null) {
            throw new PolicyViolationException("segment.bytes cannot be set");
        }
    }

    public void configure(Map<String, ?> settings) {}

    public void close() {}
}
