// A store is a service that keeps numbered rows in one volume. The test writes and reads the rows
// through the service's port, and also reads them from the files of a copy or a backup.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { mustRun } from '../disk.ts'
import { pick, type Site } from '../site.ts'
import { dataPath, password, ports } from './project.ts'

export type Rows = ReadonlySet<number>

export interface Backup {
  readonly id: string
  /** The rows that had been acknowledged when the backup began. */
  readonly rows: Rows
}

export abstract class Store {
  abstract readonly service: string
  /** The name of the volume or pinned directory. */
  abstract readonly volume: string
  abstract readonly hasCopy: boolean
  /** The rows that the service must have. */
  rows = new Set<number>()
  /** The rows that the test has last seen in the service. */
  checked: Rows = new Set()
  /** The rows that the test has last seen in the copy. */
  copied: Rows = new Set()
  /** The backups that the test has requested, oldest first. */
  readonly backups: Backup[] = []
  /** The IDs of all backups that have appeared in the target, oldest first. */
  readonly snapshots = new Set<string>()

  /** Throws unless the service has acknowledged the row. */
  protected abstract insert(row: number): Promise<void>
  abstract read(): Promise<Rows>
  /** Reads the files in DIRECTORY/data. It may change everything in the directory. */
  abstract readFiles(directory: string): Promise<Rows>

  async write(row: number): Promise<void> {
    // A write that overlaps `rewind` may have gone to the abandoned data.
    const { rows } = this
    await this.insert(row)
    rows.add(row)
  }

  /** Records that the operator has knowingly returned to an earlier state. */
  rewind(rows: Rows): void {
    this.rows = new Set(rows)
  }

  get lastBackup(): Backup {
    return pick(this.backups.slice(-1), 0)
  }
}

export class FileStore extends Store {
  readonly service: string
  readonly volume: string
  readonly hasCopy: boolean
  readonly #fetch: (path: string) => Promise<string>

  constructor(site: Site, name: 'uploads' | 'notes') {
    super()
    this.service = `shop_${name}`
    this.volume = `shop_${name}`
    this.hasCopy = name === 'uploads'
    this.#fetch = (path) => site.fetch(pick(site.machines, 0), ports[name], path)
  }

  protected async insert(row: number): Promise<void> {
    const text = await this.#fetch(`append?${row}`)
    if (text !== 'synced') throw new Error(text)
  }

  async read(): Promise<Rows> {
    const text = await this.#fetch('numbers')
    if (!text.endsWith('end')) throw new Error(text)
    return parseRows(text)
  }

  async readFiles(directory: string): Promise<Rows> {
    return parseRows(readFileSync(join(directory, 'data/numbers'), 'utf8'))
  }
}

export class Database extends Store {
  service = 'shop_db'
  readonly volume = dataPath
  readonly hasCopy = true
  /** The command that runs the SQL in its next argument. */
  readonly psql: readonly string[]
  readonly #site: Site
  readonly #client: readonly string[]
  readonly #programs: string

  /** `client` is a chroot command, whose last word is the directory with PostgreSQL's programs. */
  constructor(site: Site, client: readonly string[]) {
    super()
    this.#client = client
    this.psql = [...this.#psqlAt(pick(site.machines, 0).entrance.address), '-c']
    this.#site = site
    this.#programs = pick(client.slice(-1), 0)
  }

  /** Returns the command that asks for the server's time once a second, on one connection. */
  watchCommand(address: string): readonly string[] {
    const sql = 'SELECT floor(extract(epoch FROM now())) \\watch 1'
    return ['bash', '--norc', '-c', 'exec "$@" <<<"$0"', sql, ...this.#psqlAt(address)]
  }

  #psqlAt(address: string): readonly string[] {
    const server = `postgres://postgres:${password}@${address}:${ports.db},${address}:${ports.otherDb}`
    return [...this.#client, 'psql', '-XqAt', `${server}?connect_timeout=3`]
  }

  /** Removes two thirds of the files, which shortens every restore. */
  async dropTemplates(): Promise<void> {
    await this.query('UPDATE pg_database SET datistemplate = false')
    const drops = ['DROP DATABASE template0', '-c', 'DROP DATABASE template1']
    await this.#site.lab.runOnSwitch([...this.psql, ...drops])
  }

  /** Like a real application, the client creates its table if the database is empty. */
  async query(sql: string): Promise<string> {
    const schema = 'CREATE TABLE IF NOT EXISTS orders (id integer PRIMARY KEY);'
    const ended = await this.#site.lab.runOnSwitch([...this.psql, schema + sql], 10_000)
    if (ended.code !== 0) throw new Error(ended.stderr.trim())
    return ended.stdout
  }

  protected async insert(row: number): Promise<void> {
    await this.query(`INSERT INTO orders VALUES (${row})`)
  }

  async read(): Promise<Rows> {
    return parseRows(await this.query('SELECT id FROM orders'))
  }

  async readFiles(directory: string): Promise<Rows> {
    const script = ['sh', '-ec', recoverScript, 'sh', directory, this.#programs]
    await mustRun('unshare', '--mount', '--ipc', ...script)
    return parseRows(readFileSync(join(directory, 'data/rows'), 'utf8'))
  }
}

/** Lets PostgreSQL recover the files as after a crash, and export the table. */
const recoverScript = `
cd "$1"
cp -a "$2/etc" "$2/bin" "$2/lib" "$2/lib64" .
mkdir usr
mount --bind -o ro "$2/usr" usr
rm -f data/postmaster.pid
chown 999 data
chmod 700 data
chmod 755 .
echo "COPY orders TO '/data/rows'" | LC_ALL=C chroot --userspec=999:999 . /usr/local/bin/postgres \\
  --single -D /data -F -c exit_on_error=on -c dynamic_shared_memory_type=mmap postgres
`

function parseRows(text: string): Rows {
  return new Set(text.match(/^\d+$/gm)?.map(Number))
}

/** Throws if any expected row is missing. */
export function requireRows(where: string, found: Rows, expected: Rows): void {
  const lost = [...expected].filter((row) => !found.has(row))
  if (lost.length === 0) return
  const examples = lost.slice(0, 5).join(', ')
  throw new Error(`${where} lacks ${lost.length} of ${expected.size} rows, such as ${examples}`)
}
