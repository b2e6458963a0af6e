<?php

declare(strict_types=1);

function handle(PDO $pdo, string $body, ?string $recordTime, callable $handler): void
{
    $event = json_decode($body, true, flags: JSON_THROW_ON_ERROR | JSON_BIGINT_AS_STRING);

    transaction($pdo, function () use ($pdo, $body, $recordTime, $event, $handler): void {
        $receive = $pdo->prepare(
            "SELECT countersign.receive('billing', ?, convert_to(?, 'UTF8'), ?, to_timestamp(?::bigint / 1000.0))"
        );
        $receive->execute([$event['eventId'], $body, $event['tenantId'] ?? null, $recordTime]);
        if ($receive->fetchColumn()) {
            $handler($pdo, $event);
        }
    });
}

function receiveWebhook(PDO $pdo, string $secret, callable $handler): int
{
    $body = file_get_contents('php://input');
    if (!isAuthentic($secret, $_SERVER, $body)) {
        return 401;
    }

    try {
        handle($pdo, $body, $_SERVER['HTTP_COUNTERSIGN_RECORD_TIME'] ?? null, $handler);
        return 204;
    } catch (Throwable $error) {
        $sqlstate = $error instanceof PDOException ? (string) $error->getCode() : '';
        error_log("cannot apply {$_SERVER['HTTP_WEBHOOK_ID']}: " . $error::class . " $sqlstate");
        return preg_match('/^(22|23|CS020|CS021)/', $sqlstate) ? 422 : 500;
    }
}
