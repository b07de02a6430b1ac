package zklab;

import java.util.List;
import java.util.Optional;
import org.junit.jupiter.api.extension.AfterTestExecutionCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ExtensionContext.Namespace;
import org.junit.jupiter.api.extension.ExtensionContext.Store.CloseableResource;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolutionException;
import org.junit.jupiter.api.extension.ParameterResolver;
import org.junit.platform.commons.support.AnnotationSupport;

/** The JUnit 5 extension that {@link ZkLab} registers. */
public final class ZkLabExtension implements ParameterResolver, AfterTestExecutionCallback {
    private static final Namespace NAMESPACE = Namespace.create(ZkLabExtension.class);

    @Override
    public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
        return parameter.getParameter().getType() == Lab.class;
    }

    @Override
    public Lab resolveParameter(ParameterContext parameter, ExtensionContext context) {
        if (context.getTestMethod().isEmpty()) {
            throw new ParameterResolutionException(
                    "a Lab belongs to one test; declare it in a test or a @BeforeEach method");
        }
        return lab(context);
    }

    /** Returns the test's lab, which starts at the first call. */
    static Lab lab(ExtensionContext context) {
        return context.getStore(NAMESPACE)
                .getOrComputeIfAbsent(
                        Lab.class, key -> new StoredLab(new Lab(options(context))), StoredLab.class)
                .lab;
    }

    @Override
    public void afterTestExecution(ExtensionContext context) {
        StoredLab stored = context.getStore(NAMESPACE).get(Lab.class, StoredLab.class);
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

    /** Returns the options of the closest annotation. */
    private static String[] options(ExtensionContext context) {
        Optional<ZkLab> found = AnnotationSupport.findAnnotation(context.getElement(), ZkLab.class);
        return found.map(ZkLab::value)
                .or(() -> context.getParent().map(ZkLabExtension::options))
                .orElse(new String[0]);
    }

    /** A lab that JUnit closes after the test's {@code @AfterEach} methods. */
    private static final class StoredLab implements CloseableResource, AutoCloseable {
        final Lab lab;

        StoredLab(Lab lab) {
            this.lab = lab;
        }

        @Override
        public void close() {
            lab.close();
        }
    }
}
