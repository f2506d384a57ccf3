// Lists the intended differences between Docker Compose and Skep. Each entry has the text of one item of
// "What still differs from Compose" in docs/compose.md, and test/scripts/compose-differences.test.ts
// checks that the two lists agree.
//
// An entry does not hide a difference. It makes Compose behave as its item says that Skep does, so the
// test also fails if Skep stops behaving that way. Never accept a fault, and keep each adjustment as
// narrow as its item.

import { rmSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Container, Mount } from './checkout.ts'
import { dataPrefix, type Facts, fateOf, filesIn, type History } from './facts.ts'
import { directories, imageVolumeOf } from './images.ts'
import {
  type ComposeService,
  database,
  firstBuild,
  mapValues,
  type Project,
  unlessEmpty,
} from './project.ts'
import type { Command } from './stories.ts'

export type Difference =
  | { readonly type: 'unobserved'; readonly text: string; readonly reason: string }
  /** `adjust` is called once for each story, so an adjustment can remember earlier steps. */
  | { readonly type: 'adjusted'; readonly text: string; readonly adjust: () => Adjustment }

/** The functions are called in this order at each step. */
export interface Adjustment {
  readonly beforeCommand?: (scene: Scene) => void | Promise<void>
  /** Changes a service in the file that Compose reads. */
  readonly service?: (service: ComposeService, name: string) => ComposeService
  /** Changes the files in Compose's containers. */
  readonly afterCommand?: (scene: Scene) => void
  /** Changes the facts that the test expects of Skep. */
  readonly expect?: (expected: Facts, found: Facts) => Facts
}

/** The state of Compose's side. */
export interface Scene {
  readonly project: Project
  readonly command: Command
  readonly containers: readonly Container[]
  readonly history: History
  /** Removes a container if it still exists, and keeps its volumes. */
  readonly remove: (container: Container) => Promise<unknown>
}

export const accepted: readonly Difference[] = [
  {
    type: 'adjusted',
    text: 'A restart creates a new container, so files outside volumes and bind mounts are lost.',
    adjust: () => expectNewContainers((scene, { replica }) => !wasStopped(scene, replica)),
  },
  {
    type: 'unobserved',
    text: 'Bridge networks become overlay networks. A published port is open on every node, and a port on `127.0.0.1` is open on the loopback address of every node.',
    reason: 'The test compares no networks, and publishes no ports.',
  },
  {
    type: 'unobserved',
    text: 'A service without `restart` is restarted after a crash. A running task returns after a reboot, even with `restart: "no"`.',
    reason: 'No program crashes, and no host reboots.',
  },
  {
    type: 'unobserved',
    text: 'A deployment restarts ended replicas only if all have ended.',
    reason: 'Every program runs until it is stopped.',
  },
  {
    type: 'adjusted',
    text: "Containers have names such as `myshop_web.1.ID`. The default hostname names the replica, and is not the container's ID.",
    adjust: () => ({
      expect: (expected, found) =>
        mapValues(expected, (value, key) => {
          const [, service, number] = /^(\w+)\.(\d+) variable HOSTNAME$/.exec(key) ?? []
          if (service === undefined) return value
          const pattern = new RegExp(`-${service}-[0-9a-f]{8}-${number}$`)
          return found[key]?.match(pattern) ? (found[key] ?? '') : `a match of ${pattern}`
        }),
    }),
  },
  {
    type: 'unobserved',
    text: 'On another node, a [project file](storage-reference.md#project-files-on-another-node) is sent at the deployment, and does not follow later edits. In a cluster of several nodes, the same applies on every node to the read-only project files of a service with several replicas.',
    reason: 'Each cluster has one node.',
  },
  {
    type: 'adjusted',
    text: '[`stack stop`](daily-commands.md) removes the containers.',
    adjust: () => expectNewContainers((scene, { replica }) => wasStopped(scene, replica)),
  },
  {
    type: 'adjusted',
    text: '`stack rm` keeps anonymous volumes for the next deployment. A replica, a service or a mount that you remove and add again also gets its earlier anonymous volume.',
    adjust: keepAnonymousVolumes,
  },
  {
    type: 'adjusted',
    text: 'A deployment fetches tags that have moved, like `docker compose up --pull always`. However, a known database keeps its major version while its `image` line and its volume stay the same.',
    adjust: fetchMovedTags,
  },
  {
    type: 'adjusted',
    text: "Changing only [Skep's labels](labels.md) for domains, updates, schedules or backups replaces no container.",
    adjust: () => ({ service: withoutSkepLabels }),
  },
  {
    type: 'adjusted',
    text: 'If you replace a mounted file, as `sed -i` does, the next deployment replaces the containers that still see the old file.',
    adjust: remountReplacedFiles,
  },
  // This entry comes last, because it removes containers that the other entries read.
  {
    type: 'adjusted',
    text: "If you remove a named volume or a bind mount, the service stops using it immediately. Compose keeps that mount until `down` if the path is also an anonymous volume or the image's `VOLUME`.",
    adjust: () => ({ beforeCommand: dropRemovedMounts }),
  },
]

/** `before` has the containers that ran before the command. */
function wasStopped(before: Scene, replica: string): boolean {
  return !before.containers.some((container) => container.replica === replica)
}

/** Treats the selected containers that Compose has started again as new ones, without their own files. */
function expectNewContainers(
  isSelected: (before: Scene, container: Container) => boolean,
): Adjustment {
  let before: Scene | undefined
  let restarted: readonly Container[] = []
  return {
    beforeCommand: (scene) => {
      before = scene
    },
    afterCommand: ({ containers, history }) => {
      restarted = containers.filter(
        (each) => before && fateOf(each, history) === 'restarted' && isSelected(before, each),
      )
      for (const container of restarted) {
        const mounted = container.mounts.map(({ Destination }) => Destination)
        for (const path of directories.filter((each) => !mounted.includes(each))) {
          const files = filesIn(container, path).filter((name) => !name.startsWith(dataPrefix))
          setFiles(container, path, files)
        }
      }
    },
    expect: (expected) => ({
      ...expected,
      ...Object.fromEntries(restarted.map(({ replica }) => [`${replica} container`, 'new'])),
    }),
  }
}

/** Fills each new anonymous volume with the files of the last one that its replica had at that path. */
function keepAnonymousVolumes(): Adjustment {
  const earlier = new Map<string, { readonly name: string; readonly files: readonly string[] }>()
  const volumesOf = ({ containers }: Scene) =>
    containers.flatMap((container) =>
      container.mounts.filter(isAnonymous).map(({ Name: name = '', Destination: path }) => ({
        key: `${container.replica} ${path}`,
        container,
        name,
        path,
      })),
    )
  return {
    beforeCommand: (scene) => {
      for (const { key, container, name, path } of volumesOf(scene)) {
        earlier.set(key, { name, files: filesIn(container, path) })
      }
    },
    afterCommand: (scene) => {
      for (const { key, container, name, path } of volumesOf(scene)) {
        const volume = earlier.get(key)
        if (volume !== undefined && volume.name !== name) setFiles(container, path, volume.files)
      }
    },
  }
}

function isAnonymous({ Name = '' }: Mount): boolean {
  return /^[0-9a-f]{64}$/.test(Name)
}

/** Removes each container from which its successor would inherit a mount that has left the file. */
async function dropRemovedMounts({ project, command, history, remove }: Scene): Promise<void> {
  if (command.type !== 'up') return
  for (const container of history.values()) {
    const { image = '', sections } = project.services[container.service] ?? {}
    const isInherited = container.mounts.some((mount) => {
      const written = sections?.volumes?.[mount.Destination] ?? imageVolumeOf(image)
      return written === mount.Destination && !isAnonymous(mount)
    })
    if (isInherited) await remove(container)
  }
}

/** Lets Compose pull every image, except a database whose tag names another major version now. */
function fetchMovedTags(): Adjustment {
  let deployedMajor: number | undefined
  let isHeld = false
  return {
    beforeCommand: ({ project, command }) => {
      if (command.type !== 'up') return
      const { major } = project.builds[database.image] ?? firstBuild
      deployedMajor ??= major
      isHeld = major !== deployedMajor
    },
    service: (service, name) => ({
      ...service,
      pull_policy: isHeld && name === database.service ? 'never' : 'always',
    }),
  }
}

function withoutSkepLabels(service: ComposeService): ComposeService {
  const labels = Object.entries(service.labels ?? {}).filter(([key]) => !key.startsWith('skep.'))
  const replicas = service.deploy?.replicas
  return {
    ...service,
    labels: unlessEmpty(Object.fromEntries(labels)),
    // The stories put only Skep's labels under `deploy`.
    deploy: replicas === undefined ? undefined : { replicas, labels: undefined },
  }
}

/** Changes a label of each service that sees a replaced file, so that Compose recreates the service. */
function remountReplacedFiles(): Adjustment {
  const counts = new Map<string, number>()
  return {
    beforeCommand: ({ command, containers }) => {
      if (command.type !== 'up') return
      for (const { service, root, mounts } of containers) {
        const isStale = mounts.some(
          ({ Type, Source, Destination }) =>
            Type === 'bind' && statSync(Source).ino !== statSync(join(root, Destination)).ino,
        )
        if (isStale) counts.set(service, (counts.get(service) ?? 0) + 1)
      }
    },
    service: (service, name) => ({
      ...service,
      labels: { ...service.labels, remounts: String(counts.get(name) ?? 0) },
    }),
  }
}

/** Makes the directory contain exactly these files. All files in data directories are empty. */
function setFiles(container: Container, path: string, files: readonly string[]): void {
  const existing = filesIn(container, path)
  const pathOf = (name: string): string => join(container.root, path, name)
  for (const name of existing) if (!files.includes(name)) rmSync(pathOf(name))
  for (const name of files) if (!existing.includes(name)) writeFileSync(pathOf(name), '')
}
