<?php

declare(strict_types=1);

/** The handler. Some customers make it fail in ways that PDO's commit does not report. */
function bill(PDO $pdo, array $event): void
{
    $pdo->prepare('INSERT INTO bills (event) VALUES (?)')->execute([$event['eventId']]);
    $pdo->prepare('INSERT INTO shipments (event) VALUES (?)')->execute([$event['eventId']]);

    if ($event['payload']['customer'] === 'declined') {
        $pdo->rollBack();
    }
    if ($event['payload']['customer'] === 'exits') {
        exit;
    }
    if ($event['payload']['customer'] === 'swallowed') {
        try {
            $pdo->query('SELECT 1 / 0');
        } catch (PDOException) {
            return;
        }
    }
}
