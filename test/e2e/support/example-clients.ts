// Writes values to the applications of docs/examples.md and reads them back, with each
// application's own client. Clients of published ports run outside the cluster, and read through
// every node. The other clients run in the tasks, and read from every member.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Cluster } from './cluster.ts'

export interface ExampleClient {
  readonly name: string
  /** Stores a value that consists of letters, digits and hyphens. Repeating a write is harmless. */
  readonly write: (value: string) => Promise<unknown>
  /** Returns the stored values, as seen through the node or member with this index. */
  readonly read: (place: number) => Promise<readonly string[]>
}

export interface ExampleSite {
  readonly cluster: Cluster
  /** The directory in which the commands of the page have run. */
  readonly home: string
  /** The command prefix that runs a client outside any container. */
  readonly client: readonly string[]
}

/** With these prefixes, each of the three Valkey servers stores one copy of a value. */
const hashTags = ['{b}', '{c}', '{a}']

export function exampleClients(site: ExampleSite): readonly ExampleClient[] {
  return [postgres(site), etcd(site), valkey(site), mosquitto(site), php(site)]
}

/** Returns the psql command that connects to the published port of a node. */
export function psqlCommand(site: ExampleSite, place: number): readonly string[] {
  const { address } = site.cluster.lab.host(place)
  const password = readPassword(site, 'postgres')
  const target = `host=${address} user=postgres password=${password} connect_timeout=5`
  return [...site.client, 'psql', '--no-psqlrc', '--quiet', '--no-align', '--tuples-only', target]
}

function postgres(site: ExampleSite): ExampleClient {
  const query = (place: number, sql: string): Promise<readonly string[]> =>
    runOutside(site, [...psqlCommand(site, place), '--command', sql])
  const create = 'CREATE TABLE IF NOT EXISTS notes (note text)'
  return {
    name: 'PostgreSQL',
    write: (value) => query(0, `${create}; INSERT INTO notes VALUES ('${value}')`),
    read: (place) => query(place, 'SELECT note FROM notes'),
  }
}

function etcd(site: ExampleSite): ExampleClient {
  const etcdctl = (place: number, ...args: readonly string[]): Promise<readonly string[]> =>
    runInTask(site, `etcd_member.${place + 1}`, ['etcdctl', ...args])
  return {
    name: 'etcd',
    write: (value) => etcdctl(0, 'put', `notes/${value}`, value),
    read: (place) => etcdctl(place, 'get', '--prefix', 'notes/', '--print-value-only'),
  }
}

function valkey(site: ExampleSite): ExampleClient {
  const cli = (place: number, ...args: readonly string[]): Promise<readonly string[]> =>
    runInTask(site, `valkey_node.${place + 1}`, ['valkey-cli', '-c', '-e', ...args])
  return {
    name: 'Valkey',
    write: (value) => Promise.all(hashTags.map((tag) => cli(0, 'sadd', `${tag}notes`, value))),
    // Each server is asked for a key of the next server, so the client must follow a redirection.
    read: (place) => cli(place, 'smembers', `${hashTags[(place + 1) % hashTags.length]}notes`),
  }
}

function mosquitto(site: ExampleSite): ExampleClient {
  const call = (place: number, program: string, ...args: readonly string[]) => {
    const { address } = site.cluster.lab.host(place)
    const login = ['-h', address, '-u', 'sensor', '-P', readPassword(site, 'mqtt'), '-q', '1']
    return runOutside(site, [...site.client, program, ...login, ...args])
  }
  const written = new Set<string>()
  return {
    name: 'Mosquitto',
    write: (value) => {
      written.add(value)
      return call(0, 'mosquitto_pub', '-t', `notes/${value}`, '-m', value, '-r')
    },
    // A subscription has no end, so the client must be told how many messages to wait for.
    read: (place) =>
      call(place, 'mosquitto_sub', '-t', 'notes/#', '-C', `${written.size}`, '-W', '5'),
  }
}

function php(site: ExampleSite): ExampleClient {
  const curl = (place: number, ...args: readonly string[]): Promise<readonly string[]> => {
    const url = `http://${site.cluster.lab.host(place).address}:8080/`
    return runOutside(site, ['curl', '-fsS', '--noproxy', '*', '--max-time', '5', ...args, url])
  }
  return { name: 'nginx with PHP', write: (value) => curl(0, '--data', value), read: curl }
}

function readPassword({ home }: ExampleSite, stack: string): string {
  return readFileSync(join(home, `${stack}-password.txt`), 'utf8').trim()
}

/** Runs a command outside the cluster, and returns the lines of its output. Throws if it fails. */
export async function runOutside(
  { cluster }: ExampleSite,
  command: readonly string[],
): Promise<readonly string[]> {
  const { code, stdout, stderr } = await cluster.lab.runOnSwitch(command)
  if (code !== 0) throw new Error(`the client exited with ${code}: ${stderr.trim()}`)
  return stdout.trim().split('\n')
}

async function runInTask(
  { cluster }: ExampleSite,
  task: string,
  command: readonly string[],
): Promise<readonly string[]> {
  return (await cluster.must(0, 'exec', task, ...command)).split('\n')
}
