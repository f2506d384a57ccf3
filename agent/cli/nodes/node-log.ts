// Implements `node logs`, and `logs` without an argument. Both print the recent log lines of a
// node's agent.

import type { NodeJson } from '../api-json.ts'
import { type CommandContext, exitError } from '../command.ts'
import type { Flag } from '../flags/flags.ts'
import { parseTimestamp } from '../flags/timestamp.ts'

/**
 * Prints the log of a node's agent. `known` lists the flags that apply to an agent's log. The list
 * is needed because `agent logs` also accepts flags that apply only to task logs.
 */
export async function showNodeLog(
  { api, args, flags, io }: CommandContext,
  known: readonly Flag[],
): Promise<undefined> {
  const refused = flags.given().find((flag) => !known.includes(flag))
  if (refused !== undefined) {
    throw exitError(
      `--${refused.name} applies only to the logs of a service or task: specify a service or task`,
      125,
    )
  }
  const [name = 'self'] = args
  const id =
    name === 'self' ? name : (await api.get<NodeJson>(`/nodes/${encodeURIComponent(name)}`)).ID
  const since = flags.text('since')
  const answer = await api.stream('GET', `/skep/nodes/${id}/logs`, {
    query: {
      follow: flags.isOn('follow') ? '1' : undefined,
      since: since === '' ? undefined : parseTimestamp(since, io.now()),
      tail: flags.text('tail'),
    },
  })
  const decoder = new TextDecoder()
  for await (const chunk of answer.body) {
    io.stdout.write(decoder.decode(chunk, { stream: true }))
    await io.stdout.drained()
  }
  return undefined
}
