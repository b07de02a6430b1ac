package zklab;

import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.junit.jupiter.api.TestTemplate;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;

/**
 * Replaces {@code @Test}: runs the test without faults, and then once for each combination of a
 * kind of request and a fault. The faults hit only the test method. Each cause of misbehavior is
 * reported as a failed invocation, and so is a test method that sends no request.
 *
 * <p>The sweep aims at the {@link Lab} that the test or its fixtures receive as a parameter.
 * Without one, it aims at the {@code Lab}, {@link TestingServer} or {@link TestingCluster} in a
 * field of the test, or else at the only one that runs. The znodes of a lab that the class
 * shares are reset before each run.
 *
 * <p>Where zklab cannot run, the test runs once, and the sweep is reported as skipped.
 */
@Target(ElementType.METHOD)
@Retention(RetentionPolicy.RUNTIME)
@TestTemplate
@Execution(ExecutionMode.SAME_THREAD)
@ExtendWith({ZkLabExtension.class, SweepExtension.class})
public @interface ZkLabSweep {
    /** The faults to try, such as {@code "drop-response"}. The default is all. */
    String[] faults() default {};

    /** The faults that the test was not written for. The summary lists them. */
    String[] waive() default {};

    /** Further exceptions that mean that the test gave up. */
    Class<? extends Throwable>[] connectionErrors() default {};

    /** The faults of one case, as a failure prints them. Only this case then runs. */
    String[] inject() default {};

    /** Whether a case passes if the test only gave up with a connection error. */
    boolean allowErrors() default true;
}
