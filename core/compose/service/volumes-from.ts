// Implements `volumes_from` by giving a service the mounts of the services that it names.
//
//   volumes_from: [data, "logs:ro"]     SERVICE[:ro|:rw]
//
// An anonymous volume belongs to one task, so it cannot be shared in this way.

import { hasCode } from '../../base/error.ts'
import { limits } from '../../base/limits.ts'
import type { ComposeFile, ComposeService, ServiceVolume } from '../compose-file.ts'
import { errorAt } from '../place.ts'

const useVolume =
  'define a volume in the top-level volumes section, and mount it in each service that needs it'

/**
 * Adds the inherited mounts to each service. Throws `invalid-argument` if one cannot be shared, unless
 * `selected` leaves its service out.
 */
export function withInheritedVolumes(
  file: ComposeFile,
  selected?: ReadonlySet<string>,
): ComposeFile {
  const known = new Map<string, readonly ServiceVolume[]>()
  const volumesOf = (key: string, depth: number): readonly ServiceVolume[] => {
    const { volumes = [], volumes_from: sources = [] } = file.services[key] ?? {}
    const had = known.get(key)
    if (had !== undefined || sources.length === 0) return had ?? volumes
    const inherited = sources.flatMap((text, index) => {
      const wrong = (why: string): Error => errorAt(['services', key, 'volumes_from', index], why)
      const [name = '', mode, ...rest] = text.split(':')
      if (name === 'container' && !Object.hasOwn(file.services, name)) {
        throw wrong(`a service cannot use the volumes of a container: ${useVolume}`)
      }
      if (rest.length > 0 || !['ro', 'rw', undefined].includes(mode)) {
        throw wrong(`must be SERVICE, SERVICE:ro or SERVICE:rw, not ${JSON.stringify(text)}`)
      }
      if (!Object.hasOwn(file.services, name)) {
        throw wrong(`there is no service ${JSON.stringify(name)} in the file`)
      }
      if (depth > limits.composeDepthMax) {
        throw wrong(`the chain is circular or longer than ${limits.composeDepthMax}: ${useVolume}`)
      }
      const shared = volumesOf(name, depth + 1).filter(({ type }) => type !== 'tmpfs')
      if (shared.length === 0 || shared.some(({ source = '' }) => source === '')) {
        throw wrong(`the anonymous volumes of ${name} and its image cannot be shared: ${useVolume}`)
      }
      return shared.map((volume) => (mode === 'ro' ? { ...volume, read_only: true } : volume))
    })
    // The service's own mounts stay first, so that messages about them have the right index.
    const byTarget = new Map(inherited.map((volume) => [volume.target, volume]))
    for (const { target } of volumes) byTarget.delete(target)
    const all = [...volumes, ...byTarget.values()]
    known.set(key, all)
    return all
  }
  const services = Object.entries(file.services).map(([key, service]) => {
    if (service.volumes_from === undefined) return [key, service]
    try {
      return [key, { ...service, volumes: volumesOf(key, 0) }]
    } catch (error) {
      if (selected?.has(key) === false && hasCode(error, 'invalid-argument')) return [key, service]
      throw error
    }
  })
  return { ...file, services: Object.fromEntries(services) }
}

/** Returns the keys of the services whose volumes a service uses. */
export function volumeSources({ volumes_from: sources = [] }: ComposeService): readonly string[] {
  return sources.map((text) => text.replace(/:.*/s, ''))
}
