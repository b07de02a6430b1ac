package zklab;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.opentest4j.MultipleFailuresError;

/** Classifies exceptions by the names of their types, so that no client library is required. */
final class Errors {
    static final String CLIENT_ERROR = "org.apache.zookeeper.KeeperException";
    static final Set<String> CONNECTION_ERRORS =
            Set.of(
                    CLIENT_ERROR + "$ConnectionLossException",
                    CLIENT_ERROR + "$OperationTimeoutException",
                    CLIENT_ERROR + "$RequestTimeoutException",
                    CLIENT_ERROR + "$SessionExpiredException",
                    CLIENT_ERROR + "$SessionMovedException",
                    "org.I0Itec.zkclient.exception.ZkTimeoutException");
    /**
     * The messages of {@code assertThrows}, {@code assertDoesNotThrow} and {@code assertInstanceOf}.
     * Their stack frames are no sign, because JUnit removes them inside {@code assertAll}.
     */
    private static final Pattern UNEXPECTED_EXCEPTION =
            Pattern.compile("[Uu]nexpected (exception (type )?thrown|type, expected)");

    private Errors() {}

    /** Returns true if an error is, wraps or has suppressed a failed check. */
    static boolean hasFailedCheck(Throwable error) {
        List<Throwable> related = new ArrayList<>(List.of(error));
        for (int i = 0; i < related.size(); i++) {
            Throwable one = related.get(i);
            Stream.of(Stream.ofNullable(one.getCause()), Arrays.stream(one.getSuppressed()), members(one).stream())
                    .flatMap(others -> others)
                    .filter(other -> !related.contains(other))
                    .forEach(related::add);
        }
        return related.stream().anyMatch(one -> one instanceof AssertionError && !isWrapper(one));
    }

    /**
     * Returns true if an error or one of its causes has one of these types. Among collected errors,
     * the others may be any errors of the client, because later steps cannot expect the znodes of a
     * failed one.
     */
    static boolean isCausedBy(Throwable error, Set<String> types) {
        // Causes can form a cycle.
        List<Throwable> seen = new ArrayList<>();
        for (Throwable one = error; one != null && !seen.contains(one); one = one.getCause()) {
            seen.add(one);
            List<Throwable> members = members(one);
            if (!members.isEmpty()) {
                return members.stream().anyMatch(member -> isCausedBy(member, types))
                        && members.stream().allMatch(
                                member -> isCausedBy(member, types) || isCausedBy(member, Set.of(CLIENT_ERROR)));
            }
            for (Class<?> type = one.getClass(); type != null; type = type.getSuperclass()) {
                if (types.contains(type.getName())) {
                    return true;
                }
            }
        }
        return false;
    }

    /** Returns the errors that {@code assertAll} or soft assertions have collected in an error. */
    private static List<Throwable> members(Throwable error) {
        return error instanceof MultipleFailuresError collected ? collected.getFailures() : List.of();
    }

    /**
     * Returns true if an assertion only passes on other errors: it collects them, has met an
     * unexpected one, or adds no message of its own, like {@code fail(cause)}.
     */
    private static boolean isWrapper(Throwable error) {
        Throwable cause = error.getCause();
        if (cause == null) {
            return !members(error).isEmpty();
        }
        String message = Objects.toString(error.getMessage(), "");
        return message.isEmpty()
                || message.equals(cause.toString())
                || UNEXPECTED_EXCEPTION.matcher(message).find();
    }
}
