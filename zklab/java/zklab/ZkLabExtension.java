package zklab;

import java.lang.reflect.Constructor;
import java.util.List;
import java.util.Optional;
import org.junit.jupiter.api.TestInstance.Lifecycle;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.AfterTestExecutionCallback;
import org.junit.jupiter.api.extension.ConditionEvaluationResult;
import org.junit.jupiter.api.extension.ExecutionCondition;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ExtensionContext.Namespace;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolutionException;
import org.junit.jupiter.api.extension.ParameterResolver;
import org.junit.platform.commons.support.AnnotationSupport;

/** The JUnit extension that {@link ZkLab} registers. */
public final class ZkLabExtension
        implements ExecutionCondition, ParameterResolver, AfterTestExecutionCallback, AfterEachCallback {
    private static final Namespace NAMESPACE = Namespace.create(ZkLabExtension.class);

    @Override
    public ConditionEvaluationResult evaluateExecutionCondition(ExtensionContext context) {
        String[] options = options(context);
        return Lab.canStart(options)
                ? ConditionEvaluationResult.enabled("the lab can start")
                : ConditionEvaluationResult.disabled(
                        Programs.unsupportedPlatform() + ", and this test needs " + String.join(" ", options));
    }

    @Override
    public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
        return parameter.getParameter().getType() == Lab.class;
    }

    @Override
    public Lab resolveParameter(ParameterContext parameter, ExtensionContext context) {
        boolean isShared = context.getTestMethod().isEmpty();
        // JUnit resolves a constructor's parameters in the context of the class.
        if (isShared
                && parameter.getDeclaringExecutable() instanceof Constructor
                && context.getTestInstanceLifecycle().orElse(null) != Lifecycle.PER_CLASS
                && stored(context) == null) {
            throw new ParameterResolutionException(
                    "a Lab in a constructor would be shared by all tests; declare it in the test or in @BeforeEach"
                            + " for a new lab each time, or also in @BeforeAll to share it");
        }
        return context.getStore(NAMESPACE)
                .computeIfAbsent(
                        key(context), key -> new StoredLab(new Lab(options(context)), isShared), StoredLab.class)
                .lab;
    }

    /** Returns the lab that the test or its fixtures have received, or null. */
    static Lab startedLab(ExtensionContext context) {
        StoredLab stored = stored(context);
        return stored == null ? null : stored.lab;
    }

    @Override
    public void afterEach(ExtensionContext context) {
        StoredLab stored = stored(context);
        if (stored != null && stored.isShared) {
            stored.lab.resetFaults();
        }
    }

    @Override
    public void afterTestExecution(ExtensionContext context) {
        StoredLab stored = stored(context);
        // A fault of a sweep may keep the test's own faults from firing.
        boolean isSwept = context.getDisplayName().startsWith(SweepExtension.CASE_PREFIX);
        if (stored == null || isSwept || context.getExecutionException().isPresent()) {
            return;
        }
        List<String> unfired = stored.lab.unfired();
        if (!unfired.isEmpty()) {
            throw new AssertionError("these faults never fired: " + String.join("; ", unfired));
        }
    }

    private static StoredLab stored(ExtensionContext context) {
        return context.getStore(NAMESPACE).get(key(context), StoredLab.class);
    }

    /**
     * A test's store includes that of its class, so a test with its own options needs its own key.
     */
    private static Object key(ExtensionContext context) {
        return context.getTestMethod()
                .filter(method -> AnnotationSupport.isAnnotated(method, ZkLab.class))
                .<Object>map(method -> method)
                .orElse(Lab.class);
    }

    /** Returns the options of the closest annotation. */
    private static String[] options(ExtensionContext context) {
        Optional<ZkLab> found = AnnotationSupport.findAnnotation(context.getElement(), ZkLab.class);
        return found.map(ZkLab::value)
                .or(() -> context.getParent().map(ZkLabExtension::options))
                .orElse(new String[0]);
    }

    /** A lab that JUnit closes after the {@code @AfterEach} or {@code @AfterAll} methods. */
    private static final class StoredLab implements AutoCloseable {
        final Lab lab;
        final boolean isShared;

        StoredLab(Lab lab, boolean isShared) {
            this.lab = lab;
            this.isShared = isShared;
        }

        @Override
        public void close() {
            lab.close();
        }
    }
}
