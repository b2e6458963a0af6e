<?php

declare(strict_types=1);

http_response_code(500);
$pdo = new PDO(getenv('PDO_DSN'));
$id = basename($_SERVER['REQUEST_URI']);
$placed = ['customer' => 'Zoë', 'total' => '19.90', 'lines' => []];

transaction($pdo, function () use ($pdo, $id, $placed): void {
    $pdo->prepare('INSERT INTO orders VALUES (?, ?)')->execute([$id, $placed['total']]);
    append($pdo, 'shop.order.placed', $id, $placed);
});
http_response_code(204);
