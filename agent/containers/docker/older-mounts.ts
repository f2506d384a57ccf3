// Mounts in the words that older engines have for them. Two wishes came to the newer form late, and to the older one
// long before: a folder of the host that is made if it is missing (a bind has it since ever), and options of a tmpfs.
// Of those the newer form still takes no more than exec and noexec; with any other the engine refuses the container.

import { type JsonRecord, list, record, text } from '../../../core/base/loose-json.ts'
import { isOlder } from '../../base/api-version.ts'

/** HostConfig with Mounts as this engine takes them; what has no older words is left for requireFields to refuse. */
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

/** "/srv/data:/data:ro,rslave" */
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

/** "size=1048576,mode=755,uid=1000" */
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
