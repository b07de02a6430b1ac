package zklab;

import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.junit.jupiter.api.extension.ExtendWith;

/**
 * Gives each test a new ensemble, which the test and its {@code @BeforeEach} and {@code @AfterEach}
 * methods receive as a {@link Lab} parameter. A test fails if one of its faults never fired.
 *
 * <p>If a {@code @BeforeAll} method declares the parameter, the tests of the class share that lab.
 * It keeps its data, and its faults are healed after each test. A test that has this annotation
 * itself still gets a new lab.
 */
@Target({ElementType.TYPE, ElementType.METHOD})
@Retention(RetentionPolicy.RUNTIME)
@Inherited
@ExtendWith(ZkLabExtension.class)
public @interface ZkLab {
    /** Options of {@code zklab up}, such as {@code "--nodes=5"}. A method's replace its class's. */
    String[] value() default {};
}
