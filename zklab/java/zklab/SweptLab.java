package zklab;

import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.HashSet;
import java.util.Set;
import org.junit.jupiter.api.extension.ExtensionConfigurationException;
import org.junit.jupiter.api.extension.ExtensionContext;

/** Finds the lab that a swept test uses. */
final class SweptLab {
    private SweptLab() {}

    /**
     * Returns the lab that JUnit has passed to the test or its fixtures, or else the one in a field
     * of the test, or else the only one that runs in this JVM.
     */
    static Lab of(ExtensionContext test) throws IllegalAccessException {
        Lab injected = ZkLabExtension.startedLab(test);
        if (injected != null) {
            return injected;
        }
        Set<Lab> running = Lab.running();
        Set<Lab> own = new HashSet<>();
        for (Object instance : test.getRequiredTestInstances().getAllInstances()) {
            addLabsInFields(instance, own);
        }
        own.retainAll(running);
        Set<Lab> candidates = own.isEmpty() ? running : own;
        if (candidates.size() != 1) {
            throw new ExtensionConfigurationException(
                    "@ZkLabSweep needs 1 running lab before the test's body starts, but found "
                            + candidates.size()
                            + "; declare a Lab parameter, or keep one zklab.Lab, zklab.TestingServer"
                            + " or zklab.TestingCluster in a field of the test class");
        }
        return candidates.iterator().next();
    }

    private static void addLabsInFields(Object instance, Set<Lab> labs) throws IllegalAccessException {
        for (Class<?> type = instance.getClass(); type != null; type = type.getSuperclass()) {
            for (Field field : type.getDeclaredFields()) {
                if (!AutoCloseable.class.isAssignableFrom(field.getType()) || !field.trySetAccessible()) {
                    continue;
                }
                Object value = field.get(Modifier.isStatic(field.getModifiers()) ? null : instance);
                if (value instanceof Lab) {
                    labs.add((Lab) value);
                } else if (value instanceof TestingServer) {
                    labs.add(((TestingServer) value).currentLab());
                } else if (value instanceof TestingCluster) {
                    labs.add(((TestingCluster) value).currentLab());
                }
            }
        }
    }
}
