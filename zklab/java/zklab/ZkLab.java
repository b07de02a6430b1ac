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
 */
@Target({ElementType.TYPE, ElementType.METHOD})
@Retention(RetentionPolicy.RUNTIME)
@Inherited
@ExtendWith(ZkLabExtension.class)
public @interface ZkLab {
    /** Options of {@code zklab up}, such as {@code "--nodes=5"}. A method's replace its class's. */
    String[] value() default {};
}
