package shop;

import countersign.Inbox;
import countersign.Outbox;
import io.micronaut.context.annotation.Factory;
import io.micronaut.runtime.Micronaut;
import jakarta.inject.Singleton;
import java.io.IOException;
import java.nio.file.Path;

@Factory
public class Application {
    public static void main(String[] arguments) {
        Micronaut.run(Application.class, arguments);
    }

    @Singleton
    Outbox outbox() throws IOException {
        return new Outbox(Path.of("messaging/contracts"));
    }

    @Singleton
    Inbox inbox() {
        return new Inbox("billing");
    }
}
