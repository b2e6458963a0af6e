<?php

// The application around the code of docs/guides/sql.md.

declare(strict_types=1);

foreach (['transaction', 'append', 'webhook', 'receive', 'billing'] as $name) {
    require __DIR__ . "/$name.php";
}

require __DIR__ . ($_SERVER['REQUEST_URI'] === '/events' ? '/events.php' : '/orders.php');
