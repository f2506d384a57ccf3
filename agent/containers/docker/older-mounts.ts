// Converts entries of `Mounts` to the older `Binds` and `Tmpfs` fields where necessary. `Binds` has
// always created a missing host directory, but `Mounts` can do so only since API 1.42. `Tmpfs`
// accepts any tmpfs option, but Docker still rejects all options other than exec and noexec in
// `Mounts`.

import { type JsonRecord, list, record, text } from '../../../core/base/loose-json.ts'
import { isOlder } from '../../base/api-version.ts'

/**
 * Returns the HostConfig with its mounts in a form that the engine accepts. A mount that cannot be
 * expressed in the older `Binds` or `Tmpfs` fields is left unchanged, and `requireFields` rejects
 * it later.
 */
export function withOlderMounts(hostConfig: JsonRecord, engine: string): JsonRecord {
  const binds: string[] = []
  const tmpfs: Record<string, string> = {}
  const mounts = list(hostConfig['Mounts']).filter((each) => {
    const mount = record(each)
    const bind = isOlder(engine, '1.42') ? bindOf(mount) : undefined
    if (bind !== undefined) binds.push(bind)
    const options = tmpfsOptions(mount)
    if (options !== undefined) tmpfs[text(mount['Target'])] = options
    return bind === undefined && options === undefined
  })
  if (binds.length === 0 && Object.keys(tmpfs).length === 0) return hostConfig
  const { Mounts: _, ...rest } = hostConfig
  return {
    ...rest,
    ...(mounts.length === 0 ? {} : { Mounts: mounts }),
    ...(binds.length === 0 ? {} : { Binds: binds }),
    ...(Object.keys(tmpfs).length === 0 ? {} : { Tmpfs: tmpfs }),
  }
}

/** Formats a mount as an entry of `Binds`, such as "/srv/data:/data:ro,rslave". */
function bindOf(mount: JsonRecord): string | undefined {
  const {
    CreateMountpoint: isMade,
    Propagation: propagation,
    ...others
  } = record(mount['BindOptions'])
  const [source, target] = [text(mount['Source']), text(mount['Target'])]
  if (isMade !== true || Object.keys(others).length > 0 || `${source}${target}`.includes(':')) {
    return undefined
  }
  const modes = [mount['ReadOnly'] === true ? 'ro' : 'rw', text(propagation)].filter(Boolean)
  return `${source}:${target}:${modes.join(',')}`
}

/** Formats the options of a tmpfs mount, such as "size=1048576,mode=755,uid=1000". */
function tmpfsOptions(mount: JsonRecord): string | undefined {
  const { Mode: mode, Options: options, SizeBytes: size } = record(mount['TmpfsOptions'])
  if (list(options).length === 0) return undefined
  return [
    ...(size === undefined ? [] : [`size=${size}`]),
    ...(mode === undefined ? [] : [`mode=${Number(mode).toString(8)}`]),
    ...(mount['ReadOnly'] === true ? ['ro'] : []),
    ...list(options).map((pair) => list(pair).map(text).join('=')),
  ].join(',')
}
