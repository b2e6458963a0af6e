<?php

declare(strict_types=1);

function transaction(PDO $pdo, callable $work): void
{
    $pdo->beginTransaction();
    try {
        $work();
        $pdo->query('SELECT 1'); // fails if $work has caught an SQL error
        $pdo->commit();
    } finally {
        if ($pdo->inTransaction()) {
            $pdo->rollBack();
        }
    }
}
