// What programs with the library etcd3 do while somebody else switches the mode of the namespace.
//
// `node switches.js HOST:PORT,…` prints a line for each success and each error, and ends with its standard input.

const { Etcd3 } = require('etcd3');
const { setTimeout: sleep } = require('node:timers/promises');

// A pause keeps the load low: other clients share the machine.
const PAUSE = 50;
// How long a request may take.
const PATIENCE = 30000;

const hosts = process.argv[2].split(',').map((host) => `http://${host}`);
// A deadline would end the streams of watches and leases, too.
const limits = ({ isStream }) => (isStream ? {} : { deadline: Date.now() + PATIENCE });
const etcd = new Etcd3({ hosts, defaultCallOptions: limits });
let ended = false;

const say = (...words) => ended || console.log(...words);
const wrong = (what, error) => say('error', what, `${error.constructor.name}: ${error.message}`.replaceAll('\n', ' '));

// Makes a request and prints how it went.
async function attempt(what, request) {
  try {
    say(what, await request());
    return true;
  } catch (error) {
    wrong(what, error);
    return false;
  } finally {
    await sleep(PAUSE);
  }
}

async function write() {
  for (let number = 1; !ended; ) {
    const done = await attempt('put', async () => {
      await etcd.put('node/number').value(number);
      return number;
    });
    number += done ? 1 : 0;
  }
}

async function read() {
  while (!ended) {
    await attempt('get', async () => (await etcd.get('node/number').number()) ?? 0);
  }
}

// Reads the present state and continues from there, again whenever the watch ends.
async function watch() {
  while (!ended) {
    await attempt('watch', async () => {
      const found = await etcd.get('node/number').exec();
      found.kvs.forEach((kv) => say('watch', kv.value.toString()));
      const next = (BigInt(found.header.revision) + 1n).toString();
      const watcher = await etcd.watch().key('node/number').startRevision(next).create();
      watcher.on('put', (kv) => say('watch', kv.value.toString()));
      watcher.on('disconnected', (error) => wrong('watch', error));
      // Without this handler, the error ends the process.
      await new Promise((_, reject) => watcher.on('error', reject));
    });
  }
}

// Keeps one value for as long as the program runs.
async function lease() {
  const granted = etcd.lease(10);
  granted.on('keepaliveSucceeded', (answer) => say('lease', answer.TTL));
  granted.on('lost', (error) => wrong('lease', error));
  await granted.put('node/leased').value('here');
}

// Holds a lock for as long as the program runs, while another one tries to get it.
async function lock() {
  const held = etcd.lock('node/lock').ttl(10);
  await held.acquire();
  say('lock', 'held');
  while (!ended) {
    await attempt('lock', async () => {
      try {
        await etcd.lock('node/lock').ttl(10).acquire();
        return 'stolen';
      } catch (error) {
        if (error.constructor.name === 'EtcdLockFailedError') return 'refused';
        throw error;
      }
    });
  }
}

for (const task of [write, read, watch, lease, lock]) task().catch((error) => wrong(task.name, error));
process.stdin.resume().on('end', () => {
  console.log('end');
  ended = true;
  process.exit(0);
});
