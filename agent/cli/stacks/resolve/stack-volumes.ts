// Checks that the external volumes of a stack exist. Compose refuses to start without them, whereas
// `docker stack` lets the node create an empty volume in their place.

import { hasCode } from '../../../../core/base/error.ts'
import { shellWord } from '../../../../core/base/shell-word.ts'
import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import type { Finding } from '../../../../core/compose/place.ts'
import type { CommandContext } from '../../command.ts'
import { writeWarning } from '../../messages.ts'

interface VolumesJson {
  readonly Volumes?: readonly { readonly Name: string; readonly State?: string }[] | null
  readonly Missed?: readonly { readonly Hostname: string }[]
}

/** Finds the external volumes that a service mounts and that no node has. */
export async function findMissingVolumes(
  { api, io }: CommandContext,
  file: ComposeFile,
): Promise<readonly Finding[]> {
  if (file.rules !== 'compose') return []
  const mounts = Object.values(file.services).flatMap(({ volumes = [] }) => volumes)
  const used = new Set(mounts.filter(({ type }) => type !== 'bind').map(({ source }) => source))
  const wanted = Object.entries(file.volumes ?? {}).filter(
    ([key, { external }]) => external === true && used.has(key),
  )
  if (wanted.length === 0) return []
  const answer = await api.get<VolumesJson>('/skep/volumes').catch((error: unknown) => {
    // An older agent can list only its own volumes.
    if (hasCode(error, 'not-found', 'not-supported')) return api.get<VolumesJson>('/volumes')
    throw error
  })
  const present = (answer.Volumes ?? []).filter(({ State }) => State !== 'missing')
  const names = new Set(present.map(({ Name }) => Name))
  const silent = (answer.Missed ?? []).map(({ Hostname }) => Hostname).join(', ')
  if (silent !== '' && wanted.some(([key, { name = key }]) => !names.has(name))) {
    writeWarning(
      io,
      `The volumes of these nodes are unknown because they did not respond: ${silent}`,
    )
  }
  return wanted.flatMap(([key, { name = key }]) => {
    if (names.has(name)) return []
    const message = `volumes.${key}: the external volume ${name} was not found on any node; create it with "agent volume create ${shellWord(name)}", or remove "external"`
    return [{ place: ['volumes', key], message }]
  })
}
