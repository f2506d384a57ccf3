// Opens the embedded runtime from its state directory. The parts are opened in this order: images,
// volumes, networks, containers and health checks.
//
//   DIRECTORY/containers   DIRECTORY/volumes   DIRECTORY/mounts   DIRECTORY/networks.json

import { join } from 'node:path'
import { defined } from '../../../core/base/defined.ts'
import type { Log } from '../../../core/base/log-record.ts'
import type { DownloadCount } from '../../../core/object/image-download.ts'
import type { Mount } from '../../../core/object/service.ts'
import type { Task } from '../../../core/object/task.ts'
import type { Clock } from '../../base/clock.ts'
import { mkdirSync } from '../../base/startup-files.ts'
import { Forwarding, forwardingFile } from '../../firewall/forwarding.ts'
import { Damages } from '../../storage/damage.ts'
import { type Disk, realDisk } from '../../storage/disk.ts'
import { DurableFiles } from '../../storage/durable-files.ts'
import type { ContainerHealth } from '../executor.ts'
import { type Cgroups, openCgroups } from './cgroup.ts'
import type { ResolvedConfig } from './container.ts'
import { type Container, Containers, type ImageSource } from './containers.ts'
import { checkVolumes, makeVolumes } from './drivers/container-volumes.ts'
import { VolumeMounts } from './drivers/volume-mounts.ts'
import { HealthChecks } from './health.ts'
import { Networks } from './network/networks.ts'
import type { ImageDefaults } from './resolve-config.ts'
import { openAppArmor } from './security/apparmor.ts'
import { openSelinux } from './security/selinux.ts'
import { type ShortageWatch, watchShortages } from './shortage-watch.ts'
import { mountsDirectoryOf, openVolumes, type VolumeStore } from './volumes.ts'

/** The runtime's interface to the image store. */
export interface RuntimeImages extends ImageSource {
  /**
   * Returns a task's image, fetching it if necessary. Throws `not-found` ("No such image: X") or the
   * signal's abort reason.
   */
  readonly ensure: (
    task: Task,
    signal: AbortSignal,
  ) => Promise<{ readonly id: string; readonly config: ImageDefaults }>
  /** Returns the progress of the download for which `ensure` is waiting, if there is one. */
  readonly downloadOf?: (id: Task['id']) => DownloadCount | undefined
}

export interface Runtime {
  readonly shortages: ShortageWatch
  readonly images: RuntimeImages
  readonly volumes: VolumeStore
  readonly networks: Networks
  readonly containers: Containers
  readonly cgroups: Cgroups
  /** Returns messages about container features that this machine lacks. */
  readonly lacks: () => readonly string[]
  readonly health: HealthChecks
  /**
   * Throws if a volume's driver or options are invalid, or if a new volume cannot be mounted. Call
   * this before any of the container's volumes is created.
   */
  readonly checkVolumes: (mounts: readonly Mount[], signal: AbortSignal) => Promise<void>
  /** Creates the volumes that a container mounts. */
  readonly makeVolumes: (config: ResolvedConfig, mounts: readonly Mount[]) => Promise<void>
  readonly onHealth: (listener: HealthListener) => () => void
  readonly close: () => void
}

export type HealthListener = (container: Container, status: ContainerHealth) => void

export interface RuntimeOptions {
  readonly directory: string
  /** The mount point for a tmpfs. By default, it is inside the runtime's directory. */
  readonly memoryDirectory?: string
  readonly images: RuntimeImages
  readonly clock: Clock
  readonly log: Log
  /** By default, this machine's cgroups are used. */
  readonly cgroups?: Cgroups
  readonly disk?: Disk
  /** Receives reports of unreadable files. By default, they are only logged. */
  readonly damages?: Damages
}

/**
 * Opens the runtime and adopts the running containers. Throws `unavailable` if this machine cannot
 * run containers.
 */
export function openRuntime(options: RuntimeOptions): Runtime {
  const { directory, images, clock, log, cgroups = openCgroups(), disk = realDisk } = options
  mkdirSync(directory, { recursive: true, mode: 0o700 })
  const { damages = new Damages({ disk, log }) } = options
  const files = new DurableFiles({ disk, damages, log })
  const appArmor = openAppArmor({ clock, log })
  const selinux = openSelinux({ directory, clock, log })
  const volumesDirectory = join(directory, 'volumes')
  const volumes = openVolumes({ directory: volumesDirectory, files, clock })
  const mounts = new VolumeMounts({
    directory: mountsDirectoryOf(volumesDirectory),
    volumes,
    clock,
    log,
  })
  const networks = new Networks({
    path: join(directory, 'networks.json'),
    files,
    forwarding: new Forwarding(join(directory, forwardingFile)),
    log,
  })
  const containers = new Containers({
    directory: join(directory, 'containers'),
    memoryDirectory: options.memoryDirectory ?? join(directory, 'memory'),
    files,
    images,
    volumes,
    mounts,
    networks,
    cgroups,
    appArmor,
    selinux,
    clock,
    log,
  })
  const listeners = new Set<HealthListener>()
  const shortages = watchShortages({ containers, cgroups, clock, log })
  const health = new HealthChecks({
    containers,
    clock,
    isAtProcessLimit: (id) => {
      const { processes, processesMax } = cgroups.usage(id)
      // The helper that tried to start the check has already exited.
      return processesMax > 0 && processes + 1 >= processesMax
    },
    onShortage: () =>
      log(
        'error',
        'health.not-started',
        defined({ reason: shortages.describeLargest('processes') }),
      ),
    onChange: (container, status) => {
      for (const listener of [...listeners]) listener(container, status)
    },
  })
  for (const container of containers.list()) {
    if (container.state.status === 'running') health.watch(container, { isAdopted: true })
  }
  containers.listen(({ type, container }) => {
    if (type === 'started') health.watch(container, { isAdopted: false })
    if (type === 'ended' || type === 'removed') health.forget(container.config.id)
  })
  const volumeParts = { volumes, mounts, containers, clock, log }
  return {
    images,
    volumes,
    networks,
    containers,
    cgroups,
    health,
    shortages,
    lacks: () =>
      [...cgroups.lacks, appArmor.lack(), selinux.lack(containers.list())].filter(
        (text) => text !== undefined,
      ),
    checkVolumes: (asked, signal) => checkVolumes(volumeParts, asked, signal),
    makeVolumes: (config, asked) => makeVolumes(volumeParts, config, asked),
    onHealth: (listener) => {
      listeners.add(listener)
      return () => listeners.delete(listener)
    },
    close: () => {
      shortages.close()
      health.close()
      containers.close()
    },
  }
}
