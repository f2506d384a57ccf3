// Runs a database on the small cluster, and keeps a model of its backup targets. The model knows the
// disk, the password and the contents of each repository, so it can tell whether a restore would work.

import { present } from '../../../../core/base/assert.ts'
import { defined } from '../../../../core/base/defined.ts'
import { encodeText } from '../../../../core/base/text.ts'
import { backupOrderOf } from '../../../../core/machine/volume/order-feed.ts'
import type { Labels } from '../../../../core/object/meta.ts'
import type { ServiceSpec } from '../../../../core/object/service.ts'
import { evidenceOf, withSeenRepository } from '../../../../core/object/volume/backup-evidence.ts'
import { locationOf, parseTarget } from '../../../../core/object/volume/backup-target.ts'
import { type Backup, nextStamp } from '../../../../core/object/volume/retention.ts'
import type { BackupOrder } from '../../../../core/object/volume/storage-order.ts'
import { protectionOf } from '../../../../core/status/volume/volume-json.ts'
import { groupOn } from '../../../../core/store/volume-groups.ts'
import { StorageNodes } from './storage-nodes.ts'
import type { VolumeContent } from './volume-disk.ts'

const name = 'data'

interface Repository {
  readonly password: string
  readonly snapshots: readonly (Backup & {
    readonly sizeBytes: number
    readonly database: number
  })[]
}

export function targetText({ path = '/a', password = 'one', node = 'n3' } = {}): string {
  return `RESTIC_REPOSITORY=${path}\nRESTIC_PASSWORD=${password}\nSKEP_NODE=${node}`
}

export class BackupSite {
  readonly nodes = new StorageNodes(['n1', 'n2', 'n3'])
  readonly cluster = this.nodes.cluster
  /** Makes the node report only what Skep 0.3.0 reported. */
  isReleased = false
  readonly #repositories = new Map<string, Repository>()
  #labels: Labels
  #image = 'good'
  #database = 1
  #serial = 0

  constructor(isScheduled: boolean) {
    this.#labels = {
      'skep.backup.target': 'first',
      ...(isScheduled && { 'skep.backup.schedule': '@daily' }),
    }
    this.setSecret('first', targetText())
    this.cluster.submit({ type: 'service.create', spec: this.#spec() })
    this.nodes.advance(2_000)
  }

  get place() {
    return { name, nodeId: this.#primary.id }
  }

  get files(): VolumeContent {
    return present(this.#primary.disk.content(name), 'the volume')
  }

  get order(): BackupOrder {
    const task = {
      serviceName: 'pg',
      serviceLabels: this.#labels,
      slot: 1,
      nodeId: this.#primary.id,
    }
    return backupOrderOf(this.cluster.view, { name, task })
  }

  get #primary() {
    const place = this.cluster.view
      .get('volume', name)
      ?.places.find(({ slots }) => slots.length > 0)
    return this.cluster.worker(present(place, 'the place of the volume').nodeId)
  }

  /** Lets the managers learn of all changes. */
  settle(): void {
    this.nodes.advance(2_000)
    this.cluster.lookAtDisk(this.#primary.hostname)
    this.nodes.advance(500)
  }

  protection(): readonly string[] {
    return protectionOf(this.cluster.view, this.place)
  }

  /** Replaces the secret, or removes it if there is no text. */
  setSecret(secret: string, text?: string): void {
    const id = this.cluster.view.named('secret', secret)?.id
    if (id !== undefined) this.cluster.submit({ type: 'secret.remove', id })
    if (text === undefined) return
    this.cluster.submit({
      type: 'secret.create',
      spec: { name: secret, labels: {}, data: encodeText(text) },
    })
  }

  /** The image "volume" keeps its data beside the mount. */
  update(labels: Labels, image = this.#image): void {
    const { id, version } = present(this.cluster.view.named('service', 'pg'), 'the service')
    const spec = this.#spec({ ...this.#labels, ...labels }, image)
    this.cluster.submit({ type: 'service.update', id, version, spec, rollback: false })
    this.#labels = spec.labels
    this.#image = image
  }

  replaceData(): void {
    this.#primary.disk.replace(name)
    this.#primary.disk.accept(name)
    this.#database++
  }

  /** Makes a backup, or deletes the latest one. Returns false if the repository cannot be opened. */
  run(job: 'backup' | 'forget'): boolean {
    const [{ disk, id: nodeId }, { nowMs }] = [this.#primary, this.cluster]
    const opened = this.#open()
    const identity = this.nodes.identify(this.#primary, name)
    if (typeof opened === 'string' || identity === undefined) return false
    const { repository, location, holderId } = opened
    const [asker, sizeBytes] = [{ ...identity, clusterId: 'site' }, this.files.size]
    const facts = { timeMs: nowMs, isStream: false }
    const stamp = nextStamp(repository.snapshots, {
      ...facts,
      origin: asker,
      weightBytes: sizeBytes,
      bootId: '',
      bootMs: nowMs,
    })
    const made = { ...facts, id: `${++this.#serial}`, stamp, sizeBytes, database: this.#database }
    const snapshots =
      job === 'backup' ? [...repository.snapshots, made] : repository.snapshots.slice(0, -1)
    this.#repositories.set(opened.key, { ...repository, snapshots })
    const secretId = this.isReleased ? undefined : this.order.secretId
    const survey = {
      location,
      others: [],
      ...defined({ evidence: evidenceOf({ snapshots, asker, secretId, holderId }) }),
    }
    const record = withSeenRepository(present(disk.data.get(name), 'the record'), survey)
    disk.data.set(name, { ...record, ...(job === 'backup' && { hasBackups: true }) })
    const { id, epoch } = groupOn(this.cluster.view, nodeId, [name]) ?? {}
    const type = job === 'backup' ? 'backed-up' : 'surveyed'
    const reports = id === undefined ? [] : [{ type, id, epoch, name, ageMs: 0, sizeBytes, survey }]
    this.cluster.submit({ type: 'storage.report', nodeId, reports })
    return true
  }

  /** Returns why a restore would not bring the program's data back. */
  restoreFault(): string | undefined {
    const opened = this.#open()
    if (typeof opened === 'string') return opened
    const { snapshots } = opened.repository
    const latest = snapshots.findLast(({ database }) => database === this.#database)
    if (snapshots.length === 0) return 'the target has no backups'
    if (latest === undefined) return 'the backups are of other data'
    if (latest.sizeBytes === 0) return 'the backup is empty'
    const isElsewhere = [...this.#primary.containers.values()].some(
      ({ state, task }) => state === 'running' && task.spec.container.image === 'volume',
    )
    return isElsewhere ? 'the program writes elsewhere' : undefined
  }

  #open() {
    const data = this.cluster.view.named('secret', this.#labels['skep.backup.target'])?.spec.data
    if (data === undefined) return 'the secret is missing'
    if (!Buffer.from(data).includes('RESTIC_PASSWORD')) return 'the secret is invalid'
    const target = parseTarget(data)
    const { password, location } = target
    const holder = location.node ? this.cluster.worker(location.node) : this.#primary
    if (holder.isCut) return 'the node of the target has left'
    const key = `${holder.id} ${location.path}`
    const repository = this.#repositories.get(key) ?? { password, snapshots: [] }
    if (repository.password !== password) return 'the password is wrong'
    return {
      key,
      repository,
      holderId: holder.id,
      location: locationOf(target, this.#primary.id, name),
    }
  }

  #spec(labels = this.#labels, image = this.#image): ServiceSpec {
    return {
      name: 'pg',
      labels,
      mode: { type: 'replicated', replicas: 1 },
      task: {
        container: { image, mounts: [{ type: 'volume', source: name, target: '/var/mydb' }] },
        placement: { constraints: ['node.hostname!=n3'] },
        networks: [],
        forceUpdate: 0,
      },
    }
  }
}
