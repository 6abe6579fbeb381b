<?php

// Prints the messages of the channel `news`, one on each line: subscriber.php LIBRARY WAY PASSWORD ADDRESS…
//
// Neither library subscribes again by itself, so this does what an application has to do. Only a subscriber that is
// connected directly gives up, because its standby must keep the connection through a failover.

declare(strict_types=1);

namespace Tercet;

use Exception;
use Predis\Client;

error_reporting(E_ALL & ~E_DEPRECATED);
require 'Predis/autoload.php';
require __DIR__ . '/common.php';

[, $library, $way, $password] = $argv;
$addresses = array_slice($argv, 4);
do {
    try {
        if ($library === 'phpredis') {
            $show = fn (object $client, string $channel, string $message): int => print("$message\n");
            connect($library, $way, $addresses, $password)->subscribe(['news'], $show);
            continue;
        }
        // Predis subscribes only on a single connection. With shards, every frontend has all messages.
        $client = connect($library, $way === 'cluster' ? 'direct' : $way, $addresses, $password);
        $client = $way === 'sentinel' ? new Client($client->getConnection()->getMaster()) : $client;
        foreach ($client->pubSubLoop(['subscribe' => 'news']) as $message) {
            echo $message->kind === 'message' ? "$message->payload\n" : '';
        }
    } catch (Exception) {
        $addresses[] = array_shift($addresses);
        usleep(100_000);
    }
} while ($way !== 'direct');
