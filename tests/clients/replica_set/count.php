<?php
// Predis counts on the master that the Sentinels name.
error_reporting(E_ALL & ~E_DEPRECATED);
require 'Predis/Autoloader.php';
Predis\Autoloader::register();

$sentinels = array_map(fn($one) => "tcp://$one", explode(' ', getenv('SENTINELS')));
$connect = fn($name = 'main') => new Predis\Client($sentinels, ['replication' => 'sentinel', 'service' => $name]);
// It reads from a replica if it finds one by the positions of the fields, and checks its ROLE.
$connect('main-replicas')->get('count-of-predis');
$connect()->get('count-of-predis');
$master = $connect();
while (true) {
    try {
        file_put_contents(getenv('LEDGER'), 'counted ' . $master->incr('count-of-predis') . "\n", FILE_APPEND);
    } catch (Predis\CommunicationException | Predis\ClientException $error) {
        fwrite(STDERR, $error->getMessage() . "\n");
    }
    usleep(100000);
}
