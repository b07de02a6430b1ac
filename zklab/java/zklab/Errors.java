package zklab;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.stream.Stream;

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
    private static final String WRAPPING_ASSERTIONS =
            "org\\.junit\\.jupiter\\.api\\.Assertions\\.assert(Throws|ThrowsExactly|DoesNotThrow)";

    private Errors() {}

    /** Returns true if an error is, wraps or has suppressed a failed check. */
    static boolean hasFailedCheck(Throwable error) {
        List<Throwable> related = new ArrayList<>(List.of(error));
        for (int i = 0; i < related.size(); i++) {
            Throwable one = related.get(i);
            Stream.concat(Stream.ofNullable(one.getCause()), Arrays.stream(one.getSuppressed()))
                    .filter(other -> !related.contains(other))
                    .forEach(related::add);
        }
        return related.stream().anyMatch(one -> one instanceof AssertionError && !isWrapper(one));
    }

    /** Returns true if an error or one of its causes has one of these types. */
    static boolean isCausedBy(Throwable error, Set<String> types) {
        // Causes can form a cycle.
        List<Throwable> seen = new ArrayList<>();
        for (Throwable one = error; one != null && !seen.contains(one); one = one.getCause()) {
            seen.add(one);
            for (Class<?> type = one.getClass(); type != null; type = type.getSuperclass()) {
                if (types.contains(type.getName())) {
                    return true;
                }
            }
        }
        return false;
    }

    /** Returns true if {@code assertThrows} or the like only passes on an unexpected exception. */
    private static boolean isWrapper(Throwable error) {
        return error.getCause() != null
                && Arrays.stream(error.getStackTrace())
                        .map(frame -> frame.getClassName() + "." + frame.getMethodName())
                        .takeWhile(name -> name.startsWith("org.junit."))
                        .anyMatch(name -> name.matches(WRAPPING_ASSERTIONS));
    }
}
