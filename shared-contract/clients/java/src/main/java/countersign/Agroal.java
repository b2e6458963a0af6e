package countersign;

import io.agroal.api.AgroalDataSource;
import io.agroal.api.transaction.TransactionIntegration;
import java.sql.SQLException;
import java.util.Collections;
import java.util.Map;
import java.util.WeakHashMap;
import javax.sql.DataSource;

/**
 * Recognizes an Agroal pool that never enlists its connections. Agroal does not roll back a returned connection, so such
 * a connection behaves like an enlisted one. This class is loaded only if the application has Agroal.
 */
final class Agroal {
    private static final Map<DataSource, Boolean> LACKS_INTEGRATION = Collections.synchronizedMap(new WeakHashMap<>());

    private Agroal() {}

    /** False for any other pool. Each data source is examined once. */
    static boolean lacksIntegration(DataSource dataSource) {
        return LACKS_INTEGRATION.computeIfAbsent(dataSource, Agroal::examine);
    }

    private static boolean examine(DataSource dataSource) {
        try {
            if (!dataSource.isWrapperFor(AgroalDataSource.class)) {
                return false;
            }

            var settings = dataSource.unwrap(AgroalDataSource.class).getConfiguration().connectionPoolConfiguration();
            return settings.transactionIntegration().getClass() == TransactionIntegration.none().getClass();
        } catch (SQLException | UnsupportedOperationException _) {
            return false; // an application's own wrapper may not reveal its pool
        }
    }
}
