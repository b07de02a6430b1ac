package zklab;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.lang.reflect.Method;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.jupiter.api.extension.Extension;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.InvocationInterceptor;
import org.junit.jupiter.api.extension.ReflectiveInvocationContext;
import org.junit.jupiter.api.extension.TestTemplateInvocationContext;
import org.junit.jupiter.api.extension.TestTemplateInvocationContextProvider;
import org.opentest4j.TestAbortedException;

/**
 * The JUnit 5 extension that {@link ZkLabSweep} registers.
 *
 * <p>{@code zklab __sweep} chooses the cases, injects their faults and classifies the failures. Its
 * source file, sweep/framework.rs, describes the protocol.
 */
public final class SweepExtension implements TestTemplateInvocationContextProvider {
    /** Start of the display name of a run with faults. */
    static final String CASE_PREFIX = "trying: ";
    /** Display name of a run without faults. */
    private static final String BASELINE_NAME = "without faults";

    @Override
    public boolean supportsTestTemplate(ExtensionContext context) {
        return context.getRequiredTestMethod().isAnnotationPresent(ZkLabSweep.class);
    }

    @Override
    public Stream<TestTemplateInvocationContext> provideTestTemplateInvocationContexts(
            ExtensionContext context) {
        Sweep sweep = new Sweep(context);
        // JUnit runs each invocation before it requests the next one.
        return Stream.iterate(sweep.next(), Objects::nonNull, previous -> sweep.next())
                .onClose(sweep.input::close);
    }

    /** The sweep of one test method. */
    private static final class Sweep {
        private final ExtensionContext context;
        private final PrintStream input;
        private final BufferedReader output;
        /** The error of each run so far, or null if it passed. */
        private final List<Throwable> errors = new ArrayList<>();
        private boolean isRunUnfinished;
        private boolean isDone;

        Sweep(ExtensionContext context) {
            this.context = context;
            try {
                Process process = new ProcessBuilder(Lab.PROGRAM, "__sweep").start();
                input = new PrintStream(process.getOutputStream(), true, StandardCharsets.UTF_8);
                output =
                        new BufferedReader(
                                new InputStreamReader(
                                        process.getInputStream(), StandardCharsets.UTF_8));
            } catch (IOException e) {
                throw new UncheckedIOException("put zklab on the PATH, or set ZKLAB", e);
            }
            ZkLabSweep options = context.getRequiredTestMethod().getAnnotation(ZkLabSweep.class);
            String faults = String.join(",", options.faults());
            send(List.of(options.inject()), "sweep", "" + options.allowErrors(), faults);
        }

        /**
         * Returns the next run, then an invocation that fails for each finding, then an aborted one
         * if the sweep is incomplete, and then null.
         */
        TestTemplateInvocationContext next() {
            // JUnit has reported why the test method did not run to its end.
            if (isRunUnfinished || isDone) {
                return null;
            }
            List<String> message = receive();
            switch (message.get(0)) {
                case "run":
                    isRunUnfinished = true;
                    String faults = message.get(1);
                    return invocation(
                            faults.isEmpty() ? BASELINE_NAME : CASE_PREFIX + faults,
                            (body, test) -> run(body, test, faults.isEmpty()));
                case "finding":
                    AssertionError failure = describeFinding(message);
                    return invocation(
                            message.get(2),
                            (body, test) -> {
                                body.skip();
                                throw failure;
                            });
                default:
                    context.publishReportEntry("zklab sweep " + message.get(1), message.get(2));
                    isDone = true;
                    if (message.get(1).equals("complete")) {
                        return null;
                    }
                    // Most build tools do not show report entries.
                    return invocation(
                            "incomplete",
                            (body, test) -> {
                                body.skip();
                                throw new TestAbortedException(message.get(2));
                            });
            }
        }

        private AssertionError describeFinding(List<String> message) {
            Throwable error = errors.get(Integer.parseInt(message.get(1)));
            String injections =
                    message.stream()
                            .skip(3)
                            .map(one -> '"' + one + '"')
                            .collect(Collectors.joining(", "));
            String rerun = "; reproduce with @ZkLabSweep(inject = {" + injections + "})";
            return new AssertionError("the test " + message.get(2) + ": " + error + rerun, error);
        }

        private boolean run(
                InvocationInterceptor.Invocation<Void> body,
                ExtensionContext test,
                boolean isBaseline)
                throws Throwable {
            send(List.of(), "begin", ZkLabExtension.lab(test).name());
            long limitMs = Long.parseLong(receive().get(1));
            List<String> lines = new CopyOnWriteArrayList<>();
            // Threads that the test starts inherit this group.
            ThreadGroup group =
                    new ThreadGroup("zklab") {
                        @Override
                        public void uncaughtException(Thread thread, Throwable error) {
                            List<String> own = new ArrayList<>();
                            own.add("Exception in thread \"\" " + error);
                            causes(error.getCause()).forEach(one -> own.add("Caused by: " + one));
                            lines.addAll(own);
                            super.uncaughtException(thread, error);
                        }
                    };
            FutureTask<Throwable> task = new FutureTask<>(() -> errorOf(body));
            Thread thread = new Thread(group, task, "zklab-test");
            thread.setDaemon(true);
            thread.start();
            Throwable error;
            String status;
            try {
                error = task.get(limitMs > 0 ? limitMs : Long.MAX_VALUE, TimeUnit.MILLISECONDS);
                status = error == null || error instanceof TestAbortedException ? "passed" : "failed";
            } catch (TimeoutException e) {
                error = new AssertionError("the test still runs after " + limitMs + " ms");
                error.setStackTrace(thread.getStackTrace());
                status = "timed-out";
                thread.interrupt();
            }
            if (isBaseline && error != null) {
                throw error;
            }
            send(List.of(), "end", status);
            receive();
            for (Throwable cause : causes(error)) {
                lines.add(cause.toString());
                if (cause != error) {
                    lines.add("was the direct cause of");
                }
            }
            send(lines, "output");
            errors.add(error);
            isRunUnfinished = false;
            return error == null;
        }

        private void send(List<String> last, String... first) {
            input.println(
                    Stream.concat(Stream.of(first), last.stream())
                            .map(field -> field.lines().findFirst().orElse("").replace('\t', ' '))
                            .collect(Collectors.joining("\t")));
        }

        private List<String> receive() {
            try {
                String line = Objects.toString(output.readLine(), "error\tzklab has exited");
                List<String> fields = List.of(line.split("\t", -1));
                if (fields.get(0).equals("error")) {
                    throw new IllegalStateException("the sweep failed: " + fields.get(1));
                }
                return fields;
            } catch (IOException e) {
                throw new UncheckedIOException(e);
            }
        }
    }

    private static Throwable errorOf(InvocationInterceptor.Invocation<Void> body) {
        try {
            body.proceed();
            return null;
        } catch (Throwable error) {
            return error;
        }
    }

    /** Returns the errors that an error wraps, the innermost first, and then the error itself. */
    private static List<Throwable> causes(Throwable error) {
        List<Throwable> chain = new ArrayList<>();
        // Causes can form a cycle.
        for (Throwable one = error; one != null && !chain.contains(one); one = one.getCause()) {
            chain.add(0, one);
        }
        return chain;
    }

    /** Code that runs in place of a test method. It returns true if that method ran and passed. */
    private interface Replacement {
        boolean run(InvocationInterceptor.Invocation<Void> body, ExtensionContext test)
                throws Throwable;
    }

    private static TestTemplateInvocationContext invocation(String name, Replacement replacement) {
        InvocationInterceptor interceptor =
                new InvocationInterceptor() {
                    private boolean hasBodyPassed;

                    @Override
                    public void interceptTestTemplateMethod(
                            Invocation<Void> body,
                            ReflectiveInvocationContext<Method> method,
                            ExtensionContext test)
                            throws Throwable {
                        hasBodyPassed = replacement.run(body, test);
                    }

                    @Override
                    public void interceptAfterEachMethod(
                            Invocation<Void> method,
                            ReflectiveInvocationContext<Method> details,
                            ExtensionContext test)
                            throws Throwable {
                        // Clean-up may fail after a fault, or if the test method did not run.
                        Throwable error = errorOf(method);
                        boolean isFailedCheck = hasBodyPassed && error instanceof AssertionError;
                        if (isFailedCheck || error != null && name.equals(BASELINE_NAME)) {
                            throw error;
                        }
                    }
                };
        return new TestTemplateInvocationContext() {
            @Override
            public String getDisplayName(int index) {
                return name;
            }

            @Override
            public List<Extension> getAdditionalExtensions() {
                return List.of(interceptor);
            }
        };
    }
}
