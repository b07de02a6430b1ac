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

        /** Returns the next run, then an invocation that fails for each finding, and then null. */
        TestTemplateInvocationContext next() {
            // JUnit has reported why the test method did not run to its end.
            if (isRunUnfinished) {
                return null;
            }
            List<String> message = receive();
            switch (message.get(0)) {
                case "run":
                    isRunUnfinished = true;
                    String faults = message.get(1);
                    return invocation(
                            faults.isEmpty() ? "without faults" : CASE_PREFIX + faults,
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
                    return null;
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

        private void run(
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
                            lines.add("Exception in thread \"\" " + error);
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
            describe(error, lines, 0);
            send(lines, "output");
            errors.add(error);
            isRunUnfinished = false;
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

    /** Adds a line for the error, after those for the errors that it wraps. */
    private static void describe(Throwable error, List<String> lines, int depth) {
        if (error == null) {
            return;
        }
        // Causes can form a cycle.
        if (error.getCause() != null && depth < 10) {
            describe(error.getCause(), lines, depth + 1);
            lines.add("was the direct cause of");
        }
        lines.add(error.toString());
    }

    /** Code that runs in place of a test method. */
    private interface Replacement {
        void run(InvocationInterceptor.Invocation<Void> body, ExtensionContext test)
                throws Throwable;
    }

    private static TestTemplateInvocationContext invocation(String name, Replacement replacement) {
        InvocationInterceptor interceptor =
                new InvocationInterceptor() {
                    @Override
                    public void interceptTestTemplateMethod(
                            Invocation<Void> body,
                            ReflectiveInvocationContext<Method> method,
                            ExtensionContext test)
                            throws Throwable {
                        replacement.run(body, test);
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
