// Converts the `volumes` and `tmpfs` options of a Compose service to API mounts.

import { defined } from '../base/defined.ts'
import { parseMemoryBytes } from '../base/quantity.ts'
import { volumeName } from '../object/stack-names.ts'
import { replicaPrefix, slotSuffix } from '../object/volume/replica-volumes.ts'
import { cleanPath } from '../object/volume/task-storage.ts'
import { labelRowAt } from '../spec/label-table.ts'
import { tmpfsDefaults } from '../spec/mount-options.ts'
import type { ComposeService, ServiceVolume } from './compose-file.ts'
import { type DocumentPath, errorAt } from './place.ts'
import {
  type Json,
  prune,
  type SecretContext,
  stackLabels,
  withTargetSecret,
} from './stack-json.ts'

const mountTypes = ['volume', 'bind', 'tmpfs', 'image', 'cluster', 'npipe']

/**
 * Returns the mounts of a service as API JSON. Throws `invalid-argument` with the path of an invalid
 * entry.
 */
export function mounts(
  service: ComposeService,
  place: DocumentPath,
  around: SecretContext,
): readonly Json[] {
  const { tmpfs = [], volumes = [] } = service
  const covered = coveredTmpfs(service)
  const overridden = overriddenVolumes(volumes)
  // Merging Compose files concatenates their lists, so a directory may appear more than once. The
  // last entry for each directory wins.
  const last = new Map(tmpfs.map((text, index) => [directoryOf(text), index]))
  return [
    ...volumes.flatMap((volume, index) => {
      const at = [...place, 'volumes', index]
      if (around.file.rules !== 'compose') return [mount(volume, at, around)]
      return overridden.has(index) ? [] : [composeMount(volume, at, around)]
    }),
    ...tmpfs.flatMap((text, index) =>
      covered.includes(text) || last.get(directoryOf(text)) !== index
        ? []
        : [tmpfsMount(text, [...place, 'tmpfs', index])],
    ),
  ]
}

/** Returns the indexes of the entries that Compose drops, because a later entry has their target. */
export function overriddenVolumes(volumes: readonly ServiceVolume[]): ReadonlySet<number> {
  const targets = volumes.map(({ target = '' }) => cleanPath(target))
  const last = new Map(targets.map((target, index) => [target, index]))
  return new Set(targets.flatMap((target, index) => (last.get(target) === index ? [] : [index])))
}

/**
 * Returns the tmpfs entries whose target is also the target of a volume. Skep ignores these entries
 * instead of rejecting the Compose file. `docker stack` accepts such files, because it ignores all
 * `tmpfs` entries.
 */
export function coveredTmpfs({ tmpfs = [], volumes = [] }: ComposeService): readonly string[] {
  const taken = new Set(volumes.map(({ target = '' }) => directoryOf(target)))
  return tmpfs.filter((text) => taken.has(directoryOf(text)))
}

function directoryOf(text: string): string {
  return text.replace(/\/?(:.*)?$/s, '')
}

/** Converts an entry such as "/run:size=64m,mode=755,uid=1000" to a mount. */
function tmpfsMount(text: string, place: DocumentPath): Json {
  const [, target = text, words = ''] = /^([^:]*):([\s\S]*)$/.exec(text) ?? []
  if (!target.startsWith('/')) throw errorAt(place, `must be an absolute path, not ${target}`)
  const options = words.split(',').filter((word) => word !== '')
  const wordFor = (pattern: RegExp): string | undefined =>
    options.map((word) => pattern.exec(word)?.[1]).findLast((value) => value !== undefined)
  // A percentage such as "size=50%" is passed to the kernel as an ordinary option.
  const [size, mode] = [wordFor(/^size=(.*[^%]|)$/), wordFor(/^mode=(.*)$/)]
  if (mode !== undefined && !/^[0-7]{1,5}$/.test(mode)) {
    throw errorAt(place, `mode must be octal digits such as 1777, not ${JSON.stringify(mode)}`)
  }
  // The defaults are left out, so that older agents and engines still accept the mount.
  const others = options.filter(
    (word) => !/^(size=(.*[^%]|)|mode=.*)$/.test(word) && !tmpfsDefaults.includes(word),
  )
  return {
    Type: 'tmpfs',
    Target: target,
    ...prune({
      TmpfsOptions: prune({
        SizeBytes: size === undefined ? undefined : sizeBytes(size, place),
        Mode: mode === undefined ? undefined : Number.parseInt(mode, 8),
        Options: others.map((word) => word.split('=')),
      }),
    }),
  }
}

function sizeBytes(size: string, place: DocumentPath): number {
  try {
    return parseMemoryBytes(size)
  } catch {
    throw errorAt(place, `size must be a value such as 64m or 50%, not ${JSON.stringify(size)}`)
  }
}

/**
 * Converts a mount under Compose's rules, which ignore the options of other mount types. Compose
 * also keeps an anonymous volume when it restarts or recreates a container, so such a volume gets a
 * name that is derived from its service, target and replica.
 */
function composeMount(written: ServiceVolume, place: DocumentPath, around: SecretContext): Json {
  const { bind, volume: options, ...common } = written
  const { type = 'volume', source = '', target = '' } = common
  if (type === 'bind') return mount({ ...common, ...defined({ bind }) }, place, around)
  const volume = { ...common, ...defined({ volume: options }) }
  if (type !== 'volume' || source !== '') return mount(volume, place, around)
  const name = `${replicaPrefix(volumeName(around.stack, String(place[1])), target)}${slotSuffix}`
  const file = { ...around.file, volumes: { [name]: { name } } }
  return mount({ ...volume, type, source: name }, place, { ...around, file })
}

function mount(volume: ServiceVolume, place: DocumentPath, around: SecretContext): Json {
  const { type = 'volume', source = '' } = volume
  if (!mountTypes.includes(type)) {
    throw errorAt(place, `type must be volume, bind or tmpfs, not ${JSON.stringify(type)}`)
  }
  const other = (['bind', 'volume', 'image', 'tmpfs'] as const).find(
    (options) => options !== type && volume[options] !== undefined,
  )
  if (other !== undefined) {
    throw errorAt(place, `${other} options are incompatible with type ${type}`)
  }
  if (type === 'tmpfs' && source !== '') throw errorAt(place, 'a tmpfs mount cannot have a source')
  if (type !== 'tmpfs' && type !== 'volume' && source === '') {
    throw errorAt(place, `type ${type} needs a source`)
  }
  const options = mountOptions(volume, place, around)
  return {
    ...prune({
      Type: type,
      Source: source,
      Target: volume.target,
      ReadOnly: volume.read_only,
      Consistency: volume.consistency,
    }),
    ...options,
  }
}

/**
 * The bind options for each value of `recursive`, which corresponds to bind-recursive in Docker's
 * `--mount`.
 */
const recursion: Readonly<Record<string, Json>> = {
  disabled: { NonRecursive: true },
  writable: { ReadOnlyNonRecursive: true },
  readonly: { ReadOnlyForceRecursive: true },
}

function mountOptions(volume: ServiceVolume, place: DocumentPath, around: SecretContext): Json {
  const { stack, file } = around
  const { type, source = '', bind, image, tmpfs } = volume
  if (type !== 'volume' || source === '') {
    return defined({
      BindOptions:
        bind &&
        prune({
          Propagation: bind.propagation,
          CreateMountpoint: bind.create_host_path,
          ...recursion[bind.recursive ?? 'enabled'],
        }),
      TmpfsOptions: tmpfs && prune({ SizeBytes: tmpfs.size, Mode: tmpfs.mode }),
      ImageOptions: image && prune({ Subpath: image.subpath }),
    })
  }
  const named = file.volumes?.[source]
  if (named === undefined) {
    throw errorAt(
      place,
      `undefined volume ${JSON.stringify(source)}: define it in the top-level volumes section`,
    )
  }
  const { nocopy, subpath } = volume.volume ?? {}
  const labels = withTargetSecret({ ...named.labels, ...volume.volume?.labels }, around)
  // An external volume is never created, but its mount can still ask for copies and backups.
  const lifted = Object.entries(labels).filter(([label]) => labelRowAt(label, 'volume'))
  const own = prune({
    Labels: stackLabels(stack, labels),
    DriverConfig: prune({ Name: named.driver, Options: named.driver_opts }),
  })
  return {
    Source: volumeName(stack, source, named),
    VolumeOptions: {
      ...prune({ NoCopy: nocopy, Subpath: subpath }),
      ...(named.external === true ? prune({ Labels: Object.fromEntries(lifted) }) : own),
    },
  }
}
