// The shop is the cluster of the site test as its operator sees it. The manager n1 follows the
// project from git, and the workers n2 and n3 store the data. Only n2 has a separate data disk.
// surroundings.ts shows all nodes.

import { join } from 'node:path'
import { createRepository, type Repository } from '../../support/git-server.ts'
import { waitFor } from '../../support/wait.ts'
import type { Machine } from '../machine.ts'
import type { Report } from '../report.ts'
import { pick, type Site } from '../site.ts'
import { read } from '../state.ts'
import { Connections } from './connections.ts'
import { composeFile, type Edition, firstEdition } from './project.ts'
import { Servers } from './servers.ts'
import { readStatus, type ShopStatus } from './status.ts'
import { Database, FileStore, type Store } from './stores.ts'
import type { Surrounding } from './surroundings.ts'

interface VolumeJson {
  readonly Name: string
  readonly State: string
  readonly Node: { readonly Hostname: string }
  readonly Role?: 'primary' | 'copy' | 'set-aside'
  readonly Protection?: readonly string[]
  readonly Group?: { readonly Copies: readonly { readonly CopiedAt?: string }[] }
}

/** The limit allows for the next scheduled backup, and for its deadline on a hanging target. */
const timeoutMs = 1000 * Number(process.env['RECOVERY_SECONDS'] || 180)

export class Shop {
  readonly site: Site
  readonly report: Report
  readonly manager: Machine
  /** The two workers that run the project. */
  readonly workers: readonly Machine[]
  readonly diskWorker: Machine
  readonly surroundings: readonly Surrounding[]
  readonly offlineNode: Machine | undefined
  readonly db: Database
  readonly uploads: Store
  readonly notes: Store
  readonly stores: readonly Store[]
  /** The directory that the machines mount as their backup target. */
  readonly target: string
  unlockKey = ''
  edition = firstEdition
  hasAdminPassword = false
  isUpgraded = false
  /** The versions of the images that the pages must come from. */
  readonly images = { admin: 1, front: 1 }
  readonly servers: Servers
  readonly connections: Connections
  #commitCount = 0
  readonly #repository: Repository

  constructor(
    site: Site,
    report: Report,
    client: readonly string[],
    surroundings: readonly Surrounding[],
  ) {
    this.site = site
    this.report = report
    this.manager = pick(site.machines, 0)
    this.workers = site.machines.slice(1, 3)
    this.surroundings = surroundings
    this.offlineNode = surroundings.includes('offline-node') ? pick(site.remotes, 0) : undefined
    this.diskWorker = pick(this.workers, 0)
    this.db = new Database(site, client)
    this.uploads = new FileStore(site, 'uploads')
    this.notes = new FileStore(site, 'notes')
    this.stores = [this.db, this.uploads, this.notes]
    this.target = join(site.lab.directory, 'nas')
    this.servers = new Servers(site)
    this.connections = new Connections(this)
    this.#repository = createRepository(site.lab.directory, 'shop')
  }

  /** All nodes of the cluster, including the offline node. */
  get nodes(): readonly Machine[] {
    return [...this.site.machines, ...(this.offlineNode === undefined ? [] : [this.offlineNode])]
  }

  /** Runs an agent command on the manager once. Throws if the command fails. */
  async run(...args: readonly string[]): Promise<string> {
    this.site.say(`  $ agent ${args.join(' ')}`)
    this.report.commands += 1
    // An upgrade restarts the nodes one after the other.
    const stepCount = args[0] === 'upgrade' ? this.nodes.length : 1
    const { code, stdout, stderr } = await this.manager.cli(args, '', stepCount * timeoutMs)
    if (code !== 0) throw new Error(`"agent ${args.join(' ')}" failed: ${stdout}${stderr}`)
    this.report.commandsAcknowledged += 1
    return stdout.trim()
  }

  until<T>(what: string, ask: () => Promise<T | undefined | false>): Promise<T> {
    return waitFor({ what, timeoutMs, everyMs: 1_500 }, ask)
  }

  status(): Promise<ShopStatus> {
    this.report.statusSamples += 1
    return readStatus(this.manager, this.offlineNode?.isOn === false ? this.offlineNode : undefined)
  }

  /** Waits until `agent status` fails with a matching text. */
  async awaitProblem(pattern: RegExp): Promise<void> {
    await this.until(`problem ${pattern} in the status`, async () => {
      const { isQuiet, text } = await this.status()
      if (isQuiet || !pattern.test(text)) throw new Error(text)
      return true
    })
    this.report.statusSamplesDuringProblems += 1
  }

  /** Waits until each store has acknowledged a write that began after this call. */
  async awaitWrites(stores = this.stores): Promise<void> {
    const goals = stores.map((store) => ({ store, size: store.rows.size + 2 }))
    for (const { store, size } of goals) {
      await this.until(`write to ${store.service}`, async () => store.rows.size >= size)
    }
  }

  async volumes(): Promise<readonly VolumeJson[]> {
    return (await read<{ Volumes: VolumeJson[] }>(this.manager, '/skep/volumes')).Volumes
  }

  primaryOf({ volume }: Store): Promise<Machine> {
    return this.until(`primary of ${volume}`, async () => {
      const all = await this.volumes()
      const found = all.find(({ Name, Role }) => Name === volume && Role === 'primary')
      return this.workers.find(({ name }) => name === found?.Node.Hostname)
    })
  }

  otherWorker(worker: Machine): Machine {
    const others = this.workers.filter((each) => each !== worker)
    return pick(others, 0)
  }

  async move(store: Store, to: Machine): Promise<void> {
    if ((await this.primaryOf(store)) !== to) await this.run('volume', 'mv', store.volume, to.name)
    await this.awaitWrites([store])
  }

  /** Commits a change to the project and a new README, and returns the commit's short ID. */
  commit(change: Partial<Edition>): string {
    this.edition = { ...this.edition, ...change }
    const files = {
      'compose.yaml': composeFile(this.edition),
      'README.md': `${++this.#commitCount}`,
    }
    return this.#repository.commit(files).slice(0, 7)
  }

  async deploy(change: Partial<Edition>): Promise<void> {
    const commit = this.commit(change)
    await this.run('stack', 'sync', 'shop')
    await this.awaitCommit(commit)
  }

  async awaitCommit(commit: string): Promise<void> {
    await this.until(`deployment of ${commit}`, async () => {
      const { stdout } = await this.manager.cli(['stack', 'ls'])
      if (!stdout.trim().endsWith(` at ${commit}`)) throw new Error(stdout)
      return true
    })
  }
}
