package countersign;

import io.micronaut.context.ApplicationContext;
import io.micronaut.context.ApplicationContextConfigurer;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.stream.Stream;

/** Lets an {@link Inbox} find Micronaut's transactions. Micronaut loads this class as a service; do not use it yourself. */
public final class MicronautContexts implements ApplicationContextConfigurer {
    private static final Set<ApplicationContext> CONTEXTS = Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

    @Override
    public void configure(ApplicationContext context) {
        CONTEXTS.add(context);
    }

    static <T> List<T> beans(Class<T> type) {
        return Stream.of(CONTEXTS.toArray(ApplicationContext[]::new)).filter(ApplicationContext::isRunning)
                .flatMap(context -> context.getBeansOfType(type).stream()).toList();
    }
}
