// Records everything that the API reports about a node and its cluster, so that a test can compare
// the responses of two agents for the same state.

import type { Agent } from './agent.ts'

/** Maps each request path to its response. */
export type ApiRecord = Readonly<Record<string, unknown>>

const lists = [
  ...['/swarm', '/swarm/unlockkey', '/nodes', '/services', '/tasks', '/secrets', '/configs'],
  ...['/networks', '/volumes', '/images/json', '/containers/json?all=true'],
]

/**
 * Requests every list and `morePaths`, and inspects each item whose own endpoint returns more detail
 * than the list.
 */
export async function recordApi(
  agent: Agent,
  morePaths: readonly string[] = [],
): Promise<ApiRecord> {
  const record: Record<string, unknown> = {}
  const ask = async (path: string): Promise<unknown> => {
    const answer = await agent.json({ path })
    record[path] = answer
    return answer
  }
  for (const path of [...lists, ...morePaths]) await ask(path)
  for (const { Id } of record['/images/json'] as { Id: string }[]) await ask(`/images/${Id}/json`)
  for (const { Id } of record['/networks'] as { Id: string }[]) await ask(`/networks/${Id}`)
  for (const { Id, Labels } of record['/containers/json?all=true'] as {
    Id: string
    Labels: Record<string, string>
  }[]) {
    if (Labels['com.docker.swarm.task.id'] === undefined) await ask(`/containers/${Id}/json`)
  }
  return record
}
