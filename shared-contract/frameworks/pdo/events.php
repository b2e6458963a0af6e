<?php

declare(strict_types=1);

http_response_code(500); // otherwise an exit, or a fatal error with display_errors on, answers 200
$pdo = new PDO(getenv('PDO_DSN'));
http_response_code(receiveWebhook($pdo, getenv('WEBHOOK_SECRET'), bill(...)));
