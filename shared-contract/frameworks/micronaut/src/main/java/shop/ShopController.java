package shop;

import countersign.Inbox;
import countersign.WebhookResponse;
import io.micronaut.http.HttpHeaders;
import io.micronaut.http.HttpResponse;
import io.micronaut.http.HttpStatus;
import io.micronaut.http.MediaType;
import io.micronaut.http.annotation.Body;
import io.micronaut.http.annotation.Controller;
import io.micronaut.http.annotation.Post;
import io.micronaut.scheduling.TaskExecutors;
import io.micronaut.scheduling.annotation.ExecuteOn;
import java.sql.SQLException;
import java.util.List;

@Controller
class ShopController {
    private static final String SECRET = System.getenv("WEBHOOK_SECRET");

    private final Shop shop;
    private final Inbox inbox;

    ShopController(Shop shop, Inbox inbox) {
        this.shop = shop;
        this.inbox = inbox;
    }

    @Post("/orders/{id}")
    @ExecuteOn(TaskExecutors.BLOCKING)
    HttpStatus place(String id) throws SQLException {
        shop.place(id, new Shop.Placed("Zoë", "19.90", List.of()));
        return HttpStatus.NO_CONTENT;
    }

    @Post(value = "/events", produces = MediaType.TEXT_PLAIN)
    @ExecuteOn(TaskExecutors.BLOCKING)
    HttpResponse<String> receive(@Body byte[] body, HttpHeaders headers) {
        WebhookResponse response = inbox.receiveWebhook(SECRET, headers.asMap(), body, shop::apply);
        return HttpResponse.status(HttpStatus.valueOf(response.status())).body(response.text());
    }
}
