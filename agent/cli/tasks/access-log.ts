// Implements `service logs --access`, which prints the requests that the built-in proxy of any node
// has received for a service.

import { hasCode } from '../../../core/base/error.ts'
import type { ServiceJson } from '../api-json.ts'
import { type CommandContext, exitError } from '../command.ts'
import { parseTimestamp } from '../flags/timestamp.ts'
import { readJsonLines } from '../json-lines.ts'
import { writeLines, writeWarning } from '../messages.ts'
import { resolveServiceNames } from './resolve-name.ts'

interface AccessLineJson {
  readonly Time?: string
  readonly NodeID?: string
  readonly Node?: string
  readonly Line?: string
  readonly Warning?: string
}

export async function showAccessLog(
  context: CommandContext,
  signal: AbortSignal,
): Promise<undefined> {
  const { api, args, flags, io } = context
  const [full = ''] = await resolveServiceNames(context, args, { isChange: false })
  const service = await api.get<ServiceJson>(`/services/${encodeURIComponent(full)}`)
  const since = flags.text('since')
  const query = {
    follow: flags.isOn('follow') ? '1' : undefined,
    since: since === '' ? undefined : parseTimestamp(since, io.now()),
    tail: flags.text('tail'),
  }
  const answer = await api
    .stream('GET', `/skep/services/${service.ID}/access-log`, { signal, query })
    .catch((error: unknown) => {
      if (!hasCode(error, 'not-found')) throw error
      throw exitError('this manager cannot show access logs: upgrade its agent', 1)
    })
  const isResolving = !flags.isOn('no-resolve')
  const name = isResolving ? service.Spec?.Name : service.ID
  for await (const { value } of readJsonLines<AccessLineJson>(answer.body)) {
    const { Time = '', Node, NodeID, Line, Warning } = value
    if (Warning !== undefined) writeWarning(io, Warning)
    if (Line === undefined) continue
    const stamp = flags.isOn('timestamps') ? `${Time} ` : ''
    const prefix = flags.isOn('raw') ? '' : `${name}@${isResolving ? Node : NodeID}    | `
    writeLines(io.stdout, [`${stamp}${prefix}${Time.slice(0, 23)}Z ${Line}`])
    await io.stdout.drained()
  }
  return undefined
}
