// Asks the manager whether the nodes can run the services of a stack, before anything is created.

import { hasCode } from '../../../../core/base/error.ts'
import { trialService } from '../../../../core/compose/check.ts'
import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import { type Finding, formatPlace } from '../../../../core/compose/place.ts'
import { isWithin } from '../../../../core/object/volume/task-storage.ts'
import { trialTasks } from '../../../../core/schedule/placement-check.ts'
import { parseServiceSpec } from '../../../../core/spec/service-json.ts'
import type { CommandContext } from '../../command.ts'
import { writeWarning } from '../../messages.ts'
import type { LoadedFiles } from './compose-files.ts'
import type { Contents } from './secret-versions.ts'

interface ProblemJson {
  readonly Index: number
  readonly Unsupported: boolean
  readonly ComposeKey: string
  readonly Message: string
}

export interface TrialService {
  readonly key: string
  readonly spec: unknown
}

interface PlacementFinding extends Finding {
  readonly isUnsupported: boolean
}

/**
 * Throws if a service needs a feature that no node supports. Prints a warning for each service that
 * would have to wait, for example for a directory or a device.
 */
export async function checkPlacement(
  { api, io }: CommandContext,
  loaded: LoadedFiles,
  contents: Contents,
): Promise<void> {
  const { stack, refuse } = loaded
  const file = withPlannedCopies(loaded)
  const data = (key: string): string => contents.get(key) ?? ''
  const services = Object.keys(file.services)
    .map((key) => ({ key, spec: trialService(key, { stack, file, data }) }))
    .filter(({ spec }) => trialTasks(parseServiceSpec(spec)).length > 0)
  const problems: PlacementFinding[] = []
  for (const batch of inBatches(services)) problems.push(...(await askManager(api, batch)))
  for (const problem of problems) {
    if (!problem.isUnsupported) writeWarning(io, refuse([problem]).message)
  }
  const unsupported = problems.filter(({ isUnsupported }) => isUnsupported)
  if (unsupported.length > 0) throw refuse(unsupported)
}

/** Marks the sources that the deployment will copy as creatable, because their node lacks them now. */
function withPlannedCopies({ file, copies = [] }: LoadedFiles): ComposeFile {
  const services = Object.entries(file.services).map(([key, service]) => {
    const volumes = (service.volumes ?? []).map((volume) =>
      copies.some(({ source }) => isWithin(volume.source ?? '', source))
        ? { ...volume, bind: { ...volume.bind, create_host_path: true } }
        : volume,
    )
    return [key, { ...service, volumes }] as const
  })
  return { ...file, services: Object.fromEntries(services) }
}

/** A request holds about this many bytes of specs at most. The API accepts twice as many. */
const batchBytesMax = 2 * 1024 * 1024

/** Splits the services into groups whose specs fit into one request. */
export function inBatches(services: readonly TrialService[]): readonly (readonly TrialService[])[] {
  const batches: TrialService[][] = []
  let batchBytes = 0
  for (const service of services) {
    const bytes = Buffer.byteLength(JSON.stringify(service.spec))
    if (batches.length === 0 || batchBytes + bytes > batchBytesMax) {
      batches.push([])
      batchBytes = 0
    }
    batches.at(-1)?.push(service)
    batchBytes += bytes
  }
  return batches
}

async function askManager(
  api: CommandContext['api'],
  services: readonly TrialService[],
): Promise<readonly PlacementFinding[]> {
  const body = { Services: services.map(({ spec }) => spec) }
  const answer = await api
    .post<{ readonly Problems?: readonly ProblemJson[] }>('/skep/services/check', { body })
    .catch((error: unknown) => {
      // A released agent does not have this route.
      if (hasCode(error, 'not-found') || hasCode(error, 'not-supported')) return undefined
      throw error
    })
  return (answer?.Problems ?? []).map(({ Index, Unsupported, ComposeKey, Message }) => {
    const place = ['services', services[Index]?.key ?? '', ComposeKey]
    return { place, message: `${formatPlace(place)}: ${Message}`, isUnsupported: Unsupported }
  })
}
