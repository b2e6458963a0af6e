<?php

declare(strict_types=1);

function append(PDO $pdo, string $contract, string $aggregateId, array|object $payload): string
{
    if (!$pdo->inTransaction()) {
        throw new LogicException('append the event in the transaction that writes its row');
    }

    $append = $pdo->prepare('SELECT countersign.append(?::text, ?::text, ?::text)');
    $append->execute([$contract, $aggregateId, json_encode($payload, JSON_THROW_ON_ERROR)]);
    return $append->fetchColumn();
}
