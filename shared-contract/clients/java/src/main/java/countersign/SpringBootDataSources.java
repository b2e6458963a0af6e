package countersign;

import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.springframework.context.ApplicationContextInitializer;
import org.springframework.context.ConfigurableApplicationContext;

/** Finds the DataSources of Spring Boot applications, which load this class through META-INF/spring.factories. */
final class SpringBootDataSources implements ApplicationContextInitializer<ConfigurableApplicationContext> {
    private static final Set<ConfigurableApplicationContext> CONTEXTS =
            Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));

    @Override
    public void initialize(ConfigurableApplicationContext context) {
        CONTEXTS.add(context);
    }

    /** It creates no bean. */
    static List<DataSource> find() {
        return Stream.of(CONTEXTS.toArray(ConfigurableApplicationContext[]::new)).filter(ConfigurableApplicationContext::isActive)
                .map(ConfigurableApplicationContext::getBeanFactory)
                .flatMap(beans -> Stream.of(beans.getBeanNamesForType(DataSource.class)).filter(beans::containsSingleton)
                        .map(name -> beans.getBean(name, DataSource.class))).toList();
    }
}
