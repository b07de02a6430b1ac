package zklab;

import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.stream.Collectors;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.InvocationInterceptor;
import org.junit.jupiter.api.extension.ReflectiveInvocationContext;
import org.opentest4j.TestAbortedException;

/** One run of a swept test, from its setup to its teardown: its time limits and its result. */
final class SweepRun implements BeforeEachCallback, InvocationInterceptor {
    /** Time that a fixture may take, in addition to a multiple of the run without faults. */
    private static final long FIXTURE_LIMIT_MS = 30_000;
    private static final long FIXTURE_LIMIT_FACTOR = 4;
    /** The same for the teardown of a test that hangs. */
    private static final long LIMIT_AFTER_TIMEOUT_MS = 5_000;
    /** The run that has started the current thread. */
    private static final ThreadLocal<SweepRun> OWNER = new InheritableThreadLocal<>();
    private static final Set<SweepRun> ACTIVE = ConcurrentHashMap.newKeySet();

    static {
        Thread.UncaughtExceptionHandler previous = Thread.getDefaultUncaughtExceptionHandler();
        Thread.setDefaultUncaughtExceptionHandler(
                (thread, error) -> {
                    ACTIVE.stream()
                            .filter(run -> OWNER.get() == null || OWNER.get() == run)
                            .forEach(run -> run.onThreadError(error));
                    if (previous != null) {
                        previous.uncaughtException(thread, error);
                    } else {
                        System.err.print("Exception in thread \"" + thread.getName() + "\" ");
                        error.printStackTrace();
                    }
                });
    }

    private final SweepExtension.Sweep sweep;
    private final boolean hasFaults;
    /** The run without faults, or null if this is the first run. */
    private final SweepRun baseline;
    private final Set<String> allowedErrors = new HashSet<>(Errors.CONNECTION_ERRORS);
    /** Types of the errors that end threads even without a fault. */
    private final Set<Class<?>> usualThreadErrors;
    private ExecutorService executor = newExecutor();
    private volatile Thread thread;
    private Lab lab;
    private long bodyLimitMs;
    private long elapsedMs;
    private boolean hasResult;
    private volatile String status = "passed";
    private volatile Throwable error;

    SweepRun(SweepExtension.Sweep sweep, boolean hasFaults, SweepRun baseline) {
        this.sweep = sweep;
        this.hasFaults = hasFaults;
        this.baseline = baseline;
        usualThreadErrors = baseline == null ? new HashSet<>() : baseline.usualThreadErrors;
    }

    /** Returns the error that decided the result, or null if the run passed. */
    Throwable error() {
        return error;
    }

    /** Returns true if this run has the lab of the first one. */
    boolean hasSharedLab() {
        return baseline != null && baseline.lab == lab;
    }

    /** Ends the run. Returns false if it has no result, so that the sweep cannot continue. */
    boolean sendResult() {
        ACTIVE.remove(this);
        executor.shutdown();
        if (hasResult) {
            sweep.send(List.of(), "result", status, String.valueOf(error));
        }
        return hasResult;
    }

    @Override
    public void beforeEach(ExtensionContext test) {
        ZkLabSweep options = test.getRequiredTestMethod().getAnnotation(ZkLabSweep.class);
        Arrays.stream(options.connectionErrors()).map(Class::getName).forEach(allowedErrors::add);
        ACTIVE.add(this);
        if (baseline == null && !hasFaults) {
            // The lab that the test uses is known only after its setup, which may change the data.
            sweep.send(Lab.running().stream().map(Lab::name).collect(Collectors.toList()), "save", "false");
            sweep.receive();
        }
    }

    @Override
    public void interceptBeforeEachMethod(
            Invocation<Void> call, ReflectiveInvocationContext<Method> method, ExtensionContext test)
            throws Throwable {
        Throwable thrown = runWithin(call, fixtureLimitMs());
        if (thrown != null) {
            throw thrown;
        }
    }

    @Override
    public void interceptTestTemplateMethod(
            Invocation<Void> call, ReflectiveInvocationContext<Method> method, ExtensionContext test)
            throws Throwable {
        lab = SweptLab.of(test);
        sweep.send(List.of(), "begin", lab.name());
        bodyLimitMs = Long.parseLong(sweep.receive().get(1));
        Throwable thrown = runWithin(call, bodyLimitMs);
        sweep.send(List.of(), "end", status);
        sweep.receive();
        hasResult = true;
        onMethodEnd(thrown);
    }

    @Override
    public void interceptAfterEachMethod(
            Invocation<Void> call, ReflectiveInvocationContext<Method> method, ExtensionContext test)
            throws Throwable {
        onMethodEnd(runWithin(call, fixtureLimitMs()));
    }

    private void onMethodEnd(Throwable thrown) throws Throwable {
        if (thrown == null) {
            return;
        }
        // The sweep itself reports the failure of a later run without faults.
        if (!hasFaults && baseline == null) {
            hasResult = false;
            throw thrown;
        }
        record(isAllowed(thrown) ? "gave-up" : "failed", thrown);
    }

    private synchronized void onThreadError(Throwable thrown) {
        if (Errors.hasFailedCheck(thrown)) {
            record("failed", thrown);
        } else if (!hasFaults) {
            usualThreadErrors.add(thrown.getClass());
        } else if (!usualThreadErrors.contains(thrown.getClass()) && !isAllowed(thrown)) {
            record("failed", thrown);
        }
    }

    private synchronized boolean isAllowed(Throwable thrown) {
        return !Errors.hasFailedCheck(thrown)
                && (thrown instanceof TestAbortedException
                        || Errors.isCausedBy(thrown, allowedErrors));
    }

    private synchronized void record(String next, Throwable cause) {
        if (status.equals("passed") || status.equals("gave-up") && !next.equals(status)) {
            status = next;
            error = cause;
            // Clean-up cannot expect the znodes of a body that did not finish.
            allowedErrors.add(Errors.CLIENT_ERROR);
        }
    }

    private long fixtureLimitMs() {
        long usualMs = baseline == null ? 0 : FIXTURE_LIMIT_FACTOR * baseline.elapsedMs;
        if (status.equals("timed-out")) {
            return LIMIT_AFTER_TIMEOUT_MS + usualMs;
        }
        return (bodyLimitMs > 0 || baseline == null ? bodyLimitMs : FIXTURE_LIMIT_MS) + usualMs;
    }

    /** Runs a method on the test's thread, and returns its error or null. 0 means no limit. */
    private Throwable runWithin(Invocation<Void> call, long limitMs)
            throws InterruptedException, ExecutionException {
        long begin = System.nanoTime();
        try {
            return executor.submit(() -> errorOf(call))
                    .get(limitMs > 0 ? limitMs : Long.MAX_VALUE, TimeUnit.MILLISECONDS);
        } catch (TimeoutException e) {
            Throwable hang = new AssertionError("the test still runs after " + limitMs + " ms");
            hang.setStackTrace(thread.getStackTrace());
            record("timed-out", hang);
            // The thread may ignore its interruption, so the teardown gets a new one.
            executor.shutdownNow();
            executor = newExecutor();
            return hang;
        } finally {
            elapsedMs += TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - begin);
        }
    }

    private Throwable errorOf(Invocation<Void> call) {
        OWNER.set(this);
        try {
            call.proceed();
            return null;
        } catch (Throwable thrown) {
            return thrown;
        }
    }

    private ExecutorService newExecutor() {
        return Executors.newSingleThreadExecutor(
                task -> {
                    thread = new Thread(task, "zklab-test");
                    thread.setDaemon(true);
                    return thread;
                });
    }
}
