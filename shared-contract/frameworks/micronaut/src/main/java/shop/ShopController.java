package shop;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.standardwebhooks.Webhook;
import com.standardwebhooks.exceptions.WebhookVerificationException;
import countersign.Inbox;
import countersign.ReceivedEvent;
import io.micronaut.http.HttpHeaders;
import io.micronaut.http.HttpStatus;
import io.micronaut.http.annotation.Body;
import io.micronaut.http.annotation.Controller;
import io.micronaut.http.annotation.Post;
import io.micronaut.scheduling.TaskExecutors;
import io.micronaut.scheduling.annotation.ExecuteOn;
import java.sql.SQLException;
import java.util.List;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

@Controller
class ShopController {
    private static final Logger LOG = LoggerFactory.getLogger(ShopController.class);
    private static final String SECRET = System.getenv("WEBHOOK_SECRET");

    private final Shop shop;

    ShopController(Shop shop) {
        this.shop = shop;
    }

    @Post("/orders/{id}")
    @ExecuteOn(TaskExecutors.BLOCKING)
    HttpStatus place(String id) throws SQLException {
        shop.place(id, new Shop.Placed("Zoë", "19.90", List.of()));
        return HttpStatus.NO_CONTENT;
    }

    @Post("/events")
    @ExecuteOn(TaskExecutors.BLOCKING)
    HttpStatus receive(@Body byte[] body, HttpHeaders headers) {
        try {
            new Webhook(SECRET).verify(new String(body, UTF_8), headers.asMap());
            shop.apply(ReceivedEvent.fromWebhook(body));
            return HttpStatus.NO_CONTENT;
        } catch (WebhookVerificationException error) {
            return HttpStatus.UNAUTHORIZED;
        } catch (Exception error) {
            LOG.warn("cannot apply {}: {}", headers.get("webhook-id"), error.getClass().getName());
            return Inbox.isPermanentFailure(error) ? HttpStatus.UNPROCESSABLE_ENTITY : HttpStatus.INTERNAL_SERVER_ERROR;
        }
    }
}
