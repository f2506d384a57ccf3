// Explains what `agent stop` and `agent start` mean for the cluster if this node is a manager. The
// commands must also work on a broken agent, so a failed request only omits the advice.

import type { ApiClient } from '../cli/api.ts'
import type { InfoJson, NodeJson } from '../cli/api-json.ts'

const requestMsMax = 5_000

/** Returns a warning if the other nodes depend on this manager for quorum. */
export async function findQuorumWarning(api: Pick<ApiClient, 'get'>): Promise<string | undefined> {
  const { NodeID: ownId, Cluster } = (await ask<InfoJson>(api, '/info'))?.Swarm ?? {}
  const nodes = (ownId ? await ask<readonly NodeJson[]>(api, '/nodes') : undefined) ?? []
  const managers = nodes.filter(({ ManagerStatus }) => ManagerStatus && !ManagerStatus.IsNonVoter)
  if (nodes.length < 2 || !managers.some(({ ID }) => ID === ownId)) return undefined
  const others = managers.filter(
    ({ ID, ManagerStatus }) => ID !== ownId && ManagerStatus?.Reachability === 'reachable',
  )
  if (others.length > managers.length / 2) return undefined
  const steps = Cluster?.Spec?.EncryptionConfig?.AutoLockManagers ? 'start and unlock' : 'start'
  return `The cluster has no quorum without this manager (${others.length} of ${managers.length} reachable). The containers of other nodes keep running, but this node's tasks do not move, and you cannot make changes until you ${steps} enough managers.`
}

export async function findUnlockAdvice(api: Pick<ApiClient, 'get'>): Promise<string | undefined> {
  const info = await ask<InfoJson>(api, '/info')
  if (info?.Swarm?.LocalNodeState !== 'locked') return undefined
  return 'This manager is locked, so it has no vote and some of its tasks wait. To unlock it, run: agent unlock'
}

function ask<Json>(api: Pick<ApiClient, 'get'>, path: string): Promise<Json | undefined> {
  return api.get<Json>(path, { signal: AbortSignal.timeout(requestMsMax) }).catch(() => undefined)
}
