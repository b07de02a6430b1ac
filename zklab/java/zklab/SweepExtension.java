package zklab;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.lang.annotation.Annotation;
import java.lang.reflect.Method;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.jupiter.api.TestTemplate;
import org.junit.jupiter.api.extension.Extension;
import org.junit.jupiter.api.extension.ExtensionConfigurationException;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.InvocationInterceptor;
import org.junit.jupiter.api.extension.ReflectiveInvocationContext;
import org.junit.jupiter.api.extension.TestTemplateInvocationContext;
import org.junit.jupiter.api.extension.TestTemplateInvocationContextProvider;
import org.opentest4j.TestAbortedException;

/**
 * The JUnit extension that {@link ZkLabSweep} registers.
 *
 * <p>{@code zklab __sweep} chooses the cases and injects their faults. Its source file,
 * sweep/framework.rs, describes the protocol.
 */
public final class SweepExtension implements TestTemplateInvocationContextProvider {
    /** Start of the display name of a run with faults. */
    static final String CASE_PREFIX = "trying: ";
    /** Display name of a run without faults. */
    private static final String BASELINE_NAME = "without faults";
    private static final String SHARED_LAB_ADVICE =
            "; the sweep resets the shared lab's znodes, but not the test's objects: create those that keep"
                    + " state in @BeforeEach";

    @Override
    public boolean supportsTestTemplate(ExtensionContext context) {
        return context.getRequiredTestMethod().isAnnotationPresent(ZkLabSweep.class);
    }

    @Override
    public Stream<TestTemplateInvocationContext> provideTestTemplateInvocationContexts(
            ExtensionContext context) {
        for (Annotation other : context.getRequiredTestMethod().getAnnotations()) {
            Class<?> type = other.annotationType();
            if (type != ZkLabSweep.class && type.isAnnotationPresent(TestTemplate.class)) {
                throw new ExtensionConfigurationException(
                        "@ZkLabSweep cannot be combined with @" + type.getSimpleName()
                                + "; call this method from a @ZkLabSweep method for each set of arguments");
            }
        }
        if (!Programs.canRun()) {
            Throwable reason = new TestAbortedException("the sweep was skipped: " + Programs.unsupportedPlatform());
            System.out.println("zklab sweep of " + context.getDisplayName() + ": " + reason.getMessage());
            return Stream.of(invocation(BASELINE_NAME, new Extension() {}), invocation("sweep", new Outcome(reason)));
        }
        Sweep sweep = new Sweep(context);
        // JUnit runs each invocation before it requests the next one.
        return Stream.iterate(sweep.next(), Objects::nonNull, previous -> sweep.next())
                .onClose(sweep.input::close);
    }

    /** The sweep of one test method. */
    static final class Sweep {
        private final ExtensionContext context;
        private final PrintStream input;
        private final BufferedReader output;
        private final List<SweepRun> runs = new ArrayList<>();
        /** The run whose result has not been sent yet. */
        private SweepRun current;
        private boolean isDone;

        Sweep(ExtensionContext context) {
            this.context = context;
            try {
                Process process = new ProcessBuilder(Programs.zklab(), "__sweep").start();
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
            for (String waived : String.join(",", options.waive()).split(",")) {
                faults += ",-" + waived.strip();
            }
            send(List.of(options.inject()), "sweep", "" + options.allowErrors(), faults);
        }

        /**
         * Returns the next run, then an invocation that fails for each finding, then one more if
         * the sweep is incomplete, and then null. That one fails if the test sent no request.
         */
        TestTemplateInvocationContext next() {
            // If a run has no result, JUnit has reported why.
            if (isDone || current != null && !current.sendResult()) {
                return null;
            }
            current = null;
            List<String> message = receive();
            switch (message.get(0)) {
                case "run":
                    String faults = message.get(1);
                    SweepRun first = runs.isEmpty() ? null : runs.get(0);
                    current = new SweepRun(this, !faults.isEmpty(), first);
                    runs.add(current);
                    return invocation(
                            faults.isEmpty() ? BASELINE_NAME : CASE_PREFIX + faults, current);
                case "finding":
                    return invocation(message.get(2), new Outcome(describeFinding(message)));
                default:
                    String summary = message.get(2);
                    context.publishReportEntry("zklab sweep " + message.get(1), summary);
                    // Most build tools do not show report entries.
                    System.out.println("zklab sweep of " + context.getDisplayName() + ": " + summary);
                    isDone = true;
                    if (message.get(1).equals("complete")) {
                        return null;
                    }
                    // Builds ignore an aborted test, and the sweep may have aimed at an unused lab.
                    Throwable result =
                            message.get(1).equals("no-requests")
                                    ? new AssertionError(summary + "; connect to the lab, or use @Test")
                                    : new TestAbortedException(summary);
                    return invocation("incomplete", new Outcome(result));
            }
        }

        private AssertionError describeFinding(List<String> message) {
            SweepRun run = runs.get(Integer.parseInt(message.get(1)));
            Throwable error = run.error();
            String injections =
                    message.stream()
                            .skip(3)
                            .map(one -> '"' + one + '"')
                            .collect(Collectors.joining(", "));
            String advice = "; reproduce with @ZkLabSweep(inject = {" + injections + "})";
            if (injections.isEmpty()) {
                advice = run.hasSharedLab() ? SHARED_LAB_ADVICE : "";
            }
            return new AssertionError("the test " + message.get(2) + ": " + error + advice, error);
        }

        void send(List<String> last, String... first) {
            input.println(
                    Stream.concat(Stream.of(first), last.stream())
                            .map(field -> field.lines().findFirst().orElse("").replace('\t', ' '))
                            .collect(Collectors.joining("\t")));
        }

        List<String> receive() {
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

    /** An invocation that only reports a result, without running the test or its fixtures. */
    private static final class Outcome implements InvocationInterceptor {
        private final Throwable result;

        Outcome(Throwable result) {
            this.result = result;
        }

        @Override
        public void interceptBeforeEachMethod(
                Invocation<Void> call, ReflectiveInvocationContext<Method> method, ExtensionContext test) {
            call.skip();
        }

        @Override
        public void interceptTestTemplateMethod(
                Invocation<Void> call, ReflectiveInvocationContext<Method> method, ExtensionContext test)
                throws Throwable {
            call.skip();
            throw result;
        }

        @Override
        public void interceptAfterEachMethod(
                Invocation<Void> call, ReflectiveInvocationContext<Method> method, ExtensionContext test) {
            call.skip();
        }
    }

    private static TestTemplateInvocationContext invocation(String name, Extension interceptor) {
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
