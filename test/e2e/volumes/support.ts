// Runs PostgreSQL and SQLite as services under write load, and checks their contents.
//
// A client outside the cluster commits one transaction after the other through the published port.
// Each transaction moves money between two accounts, counts itself, and records its own number. A
// database is consistent if the balances add up to zero and the count matches the records. A write
// is lost if the client saw its commit and the database lacks its number.

import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import type { Test } from 'tap'
import { startAgent } from '../../support/agent.ts'
import type { Daemon } from '../../support/daemon.ts'
import { startEngine } from '../../support/engine.ts'
import { applicationsOf, loadApplications } from '../../support/images/applications.ts'
import { type ImagePlan, importImage, shellImage } from '../../support/images/images.ts'
import { type Lab, openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { Cluster } from '../support/cluster.ts'

export type RuntimeName = 'docker' | 'embedded'

const timeoutMs = 120_000

/**
 * Forms a cluster with one node for each runtime, and imports `skep/shell:1` on all of them. The
 * first node is the only manager. `cluster.engines` has only the nodes with Docker.
 */
export async function openVolumeCluster(
  t: Test,
  runtimes: readonly RuntimeName[],
): Promise<Cluster> {
  const lab = await openLab({ hosts: runtimes.length })
  t.teardown(() => lab.close())
  return await formVolumeCluster(lab, runtimes)
}

export async function formVolumeCluster(
  lab: Lab,
  runtimes: readonly RuntimeName[],
): Promise<Cluster> {
  const members = await Promise.all(
    lab.hosts.map(async (host, place) => {
      const engine = runtimes[place] === 'docker' ? await startEngine(host) : undefined
      const agent = await startAgent(host, { startTimeoutMs: timeoutMs, ...(engine && { engine }) })
      await importImage(agent, shellImage())
      return { engine, agent }
    }),
  )
  const agents = members.map(({ agent }) => agent)
  const cluster = new Cluster({
    lab,
    agents,
    engines: members.flatMap(({ engine }) => engine ?? []),
  })
  await cluster.must(0, 'swarm', 'init')
  const token = await cluster.must(0, 'token', 'worker', '-q')
  await Promise.all(agents.slice(1).map((agent) => agent.mustCli('join', token)))
  await cluster.awaitNodes(
    (lines) => lines.filter(({ status }) => status === 'Ready').length === agents.length,
  )
  return cluster
}

export interface DatabaseOptions {
  readonly kind: 'postgres' | 'sqlite'
  /** The name of the service. The default is the kind. */
  readonly name?: string
  /** The index of the node on which the database starts. No constraint keeps it there. */
  readonly place: number
  /** The indexes of the nodes that get the image. The default is all nodes. */
  readonly imagePlaces?: readonly number[]
  /** A volume name, or a directory that exists on that node. The default is NAME-data. */
  readonly source?: string
  readonly labels?: Readonly<Record<string, string>>
  /** More flags for `service create`. */
  readonly flags?: readonly string[]
  /** The published port. The default is 5432 for PostgreSQL and 8080 for SQLite. */
  readonly port?: number
}

export interface Contents {
  /** Describes the violated invariant, or is '' if the database is consistent. */
  readonly fault: string
  readonly ids: ReadonlySet<number>
}

export interface Acknowledged {
  readonly id: number
  readonly atMs: number
}

const password = 'test'
const postgresImage = 'postgres:17'
const accountCount = 1_000
const kinds = {
  postgres: { image: postgresImage, target: '/var/lib/postgresql/data', port: 5432 },
  sqlite: { image: 'skep/sqlite:1', target: '/data', port: 8080 },
} as const

const schema = `BEGIN;
CREATE TABLE IF NOT EXISTS accounts (id integer PRIMARY KEY, balance bigint, note text);
CREATE TABLE IF NOT EXISTS writes (id integer PRIMARY KEY);
WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < ${accountCount})
INSERT INTO accounts SELECT i, 0, '${'x'.repeat(500)}' FROM n WHERE true ON CONFLICT DO NOTHING;
COMMIT;`

/** The shell expands $id. Account 0 counts the transactions. */
const transaction = `BEGIN; UPDATE accounts SET balance = balance + 1 WHERE id = 0;
UPDATE accounts SET balance = balance - $id WHERE id = 1 + $id * 7 % ${accountCount};
UPDATE accounts SET balance = balance + $id WHERE id = 1 + $id * 131 % ${accountCount};
INSERT INTO writes VALUES ($id); COMMIT; SELECT 'committed';`

/** One statement, so that it sees one state of the database. */
export const contentsQuery = `SELECT 'sum', sum(balance) FROM accounts WHERE id > 0
UNION ALL SELECT 'count', balance FROM accounts WHERE id = 0 UNION ALL SELECT 'id', id FROM writes;`

/** Parses the output of `contentsQuery`, from a service or from restored files. */
export function parseContents(output: string): Contents {
  const values = (name: string): number[] =>
    [...output.matchAll(new RegExp(`^${name}\\|(-?\\d+)$`, 'gm'))].map(([, value]) => Number(value))
  const [[sum], [count], ids] = [values('sum'), values('count'), values('id')]
  const isConsistent = sum === 0 && count === ids.length
  const fault = `the balances add up to ${sum}, and ${count} writes have left ${ids.length} records`
  return { fault: isConsistent ? '' : fault, ids: new Set(ids) }
}

/** Loads the image, creates the service and its tables, and starts the write load. */
export async function startDatabase(cluster: Cluster, options: DatabaseOptions): Promise<Database> {
  const { kind, name = kind, place, source = `${name}-data`, labels = {}, flags = [] } = options
  const { image, target, port: targetPort } = kinds[kind]
  const { port = targetPort, imagePlaces = [...cluster.agents.keys()] } = options
  const applications =
    kind === 'postgres' ? await applicationsOf(`  image: ${postgresImage}`) : undefined
  for (const agent of imagePlaces.map((index) => cluster.agent(index))) {
    await (applications ? loadApplications(agent, applications) : importImage(agent, sqliteImage()))
  }
  const isPinned = source.startsWith('/')
  const others = cluster.lab.hosts.filter((_, index) => index !== place)
  const setOthers = async (availability: string): Promise<void> => {
    for (const host of others) {
      await cluster.must(0, 'node', 'update', '--availability', availability, host.name)
    }
  }
  await setOthers('pause')
  await cluster.must(
    0,
    ...['service', 'create', '--detach', '--name', name, '--no-resolve-image'],
    ...['--mount', `type=${isPinned ? 'bind' : 'volume'},source=${source},target=${target}`],
    ...['--publish', `${port}:${targetPort}`, '--env', `POSTGRES_PASSWORD=${password}`],
    ...Object.entries({ ...(isPinned && { 'skep.volume.pin': 'true' }), ...labels }).flatMap(
      ([key, value]) => ['--label', `${key}=${value}`],
    ),
    ...flags,
    image,
  )
  await cluster.awaitRunning(name, 1, { timeoutMs })
  await setOthers('active')
  const { address } = cluster.lab.host(0)
  const server = `host=${address} port=${port} user=postgres password=${password} connect_timeout=2`
  const client = applications
    ? [...applications.client, 'psql', '--no-psqlrc', '-qAt', '-v', 'ON_ERROR_STOP=1', server]
    : ['curl', '-sS', '--noproxy', '*', '-m', '20', '--connect-timeout', '2', '--data-binary', '@-']
  const url = applications ? [] : [`http://${address}:${port}/cgi-bin/sql`]
  const database = new Database(cluster, { kind, name, source, client: [...client, ...url] })
  await database.query(schema)
  await database.startLoad()
  return database
}

/** A database service. All clients connect through the first node. */
export class Database {
  readonly name: string
  /** The name of the volume, or the pinned directory. */
  readonly source: string
  readonly #kind: DatabaseOptions['kind']
  readonly #cluster: Cluster
  readonly #client: readonly string[]
  readonly #loads: Daemon[] = []

  constructor(
    cluster: Cluster,
    parts: Pick<DatabaseOptions, 'kind'> & { name: string; source: string; client: string[] },
  ) {
    this.#cluster = cluster
    this.#kind = parts.kind
    this.#client = parts.client
    this.name = parts.name
    this.source = parts.source
  }

  /** Runs SQL, and repeats it until the database responds without an error. */
  async query(sql: string, waitMs = timeoutMs): Promise<string> {
    const command = ['sh', '-c', 'echo "$0" | "$@"', `${sql}\nSELECT 'done';`, ...this.#client]
    let last = ''
    const what = `response from ${this.name}`
    const wait = { what, timeoutMs: waitMs, everyMs: 200, describe: () => last }
    const { output } = await waitFor(wait, async () => {
      const { stdout, stderr } = await this.#cluster.lab.runOnSwitch(command, waitMs)
      last = stdout.slice(-500) + stderr
      return stdout.endsWith('done\n') ? { output: stdout.slice(0, -'done\n'.length) } : undefined
    })
    return output.trim()
  }

  /** Returns the command that runs pgbench against a PostgreSQL database. */
  pgbench(...args: readonly string[]): readonly string[] {
    const prefix = this.#client.slice(0, this.#client.indexOf('psql'))
    return [...prefix, 'pgbench', ...args, ...this.#client.slice(-1)]
  }

  /** Starts a client whose numbers differ from those of all earlier clients. */
  async startLoad(): Promise<void> {
    const loop = `id=${this.#loads.length * 1_000_000}; while :; do id=$((id + 1))
      if [ "$(echo "${transaction}" | timeout 20 "$@" 2>/dev/null)" = committed ]
      then echo "ack $id $(date +%s%3N)"; fi; sleep 0.02; done`
    const name = `${this.name}-load-${this.#loads.length}`
    this.#loads.push(
      this.#cluster.lab.startOnSwitch(name, ['sh', '-c', loop, 'sh', ...this.#client]),
    )
    await this.awaitWrites()
  }

  async stopLoad(): Promise<void> {
    await this.#loads.at(-1)?.stop()
  }

  /** Returns the writes whose commit a client has seen so far, in order. */
  acknowledged(): readonly Acknowledged[] {
    const log = this.#loads.map((load) => load.log()).join('\n')
    return [...log.matchAll(/^ack (\d+) (\d+)\n/gm)].map(([, id, atMs]) => ({
      id: Number(id),
      atMs: Number(atMs),
    }))
  }

  /** Waits until more writes have been acknowledged, and returns all acknowledged writes. */
  async awaitWrites(count = 3): Promise<readonly Acknowledged[]> {
    const wanted = this.acknowledged().length + count
    const describe = (): Promise<string> =>
      this.#cluster.must(0, 'service', 'ps', '--no-trunc', this.name)
    const what = `writes to ${this.name}`
    await waitFor({ what, timeoutMs, describe }, () => this.acknowledged().length >= wanted)
    return this.acknowledged()
  }

  /** Returns the longest time between two acknowledged writes that ended after a date. */
  longestGapMs(sinceMs: number): number {
    const times = this.acknowledged().map(({ atMs }) => atMs)
    const gaps = times.map((atMs, index) =>
      atMs < sinceMs ? 0 : atMs - (times[index - 1] ?? atMs),
    )
    return gaps.reduce((longest, gap) => Math.max(longest, gap), 0)
  }

  async contents(): Promise<Contents> {
    const check = this.#kind === 'sqlite' ? await this.query('PRAGMA integrity_check;') : 'ok'
    const contents = parseContents(await this.query(contentsQuery))
    return check === 'ok' ? contents : { ...contents, fault: check }
  }

  /**
   * Asserts that the database is consistent and has the `expected` writes. After a failover or a
   * restore, pass the writes that were acknowledged before the copy or backup began.
   */
  async check(t: Test, expected = this.acknowledged()): Promise<Contents> {
    const contents = await this.contents()
    const lost = expected.filter(({ id }) => !contents.ids.has(id))
    t.equal(contents.fault, '', `${this.name} is consistent`)
    t.same(lost, [], `${this.name} has all ${expected.length} expected writes`)
    return contents
  }

  /** Waits until the task runs on the node with this index. */
  async awaitPlace(place: number): Promise<void> {
    const { name } = this.#cluster.lab.host(place)
    const node = (await this.#cluster.nodes()).find(({ hostname }) => hostname === name)
    await this.#cluster.awaitRunning(this.name, 1, {
      timeoutMs,
      isSo: ([task]) => task?.NodeID === node?.id,
    })
  }
}

// The idle connection keeps the write-ahead log and its memory-mapped index open.
const sqliteStart = `#!/bin/sh
trap 'exit 0' TERM INT
sqlite3 /data/db.sqlite 'PRAGMA journal_mode=WAL'
(echo 'SELECT count(*) FROM sqlite_schema;'; sleep 1000000) | sqlite3 /data/db.sqlite &
httpd -f -p 8080 -h /www & wait
`
const sqliteRequest = `#!/bin/sh
printf 'Content-Type: text/plain\\r\\n\\r\\n'
head -c "$CONTENT_LENGTH" | sqlite3 -bail -cmd '.timeout 10000' /data/db.sqlite 2>&1
`

/** Returns an image that runs the SQL in the body of a POST request with this machine's sqlite3. */
export function sqliteImage(): ImagePlan {
  const program = '/usr/bin/sqlite3'
  const libraries = execFileSync('ldd', [program], { encoding: 'utf8' }).match(/\/\S+/g) ?? []
  const copyOf = (path: string) => ({
    path: path.slice(1),
    mode: 0o755,
    content: readFileSync(path),
  })
  return {
    name: 'skep/sqlite',
    tag: '1',
    command: ['/start.sh'],
    files: [
      ...libraries.map(copyOf),
      { ...copyOf(program), path: 'bin/sqlite3' },
      { path: 'start.sh', mode: 0o755, content: sqliteStart },
      { path: 'www/cgi-bin/sql', mode: 0o755, content: sqliteRequest },
    ],
  }
}
