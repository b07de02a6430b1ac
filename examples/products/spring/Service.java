package example;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.core.env.Environment;
import org.springframework.web.bind.annotation.*;

/** Service that registers itself and returns a value of its configuration. */
@SpringBootApplication
@RestController
public class Service {
    private final Environment environment;

    Service(Environment environment) {
        this.environment = environment;
    }

    public static void main(String[] args) {
        SpringApplication.run(Service.class, args);
    }

    @GetMapping("/greeting")
    String greeting() {
        return environment.getProperty("greeting", "unset");
    }
}
