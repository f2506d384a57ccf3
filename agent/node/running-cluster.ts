// Finds out whether the cluster of a backup is still running. A restored manager would take over its
// nodes, and would undo every change since the backup.
//
// A responder proves its identity first, so each handshake ends before this machine introduces itself.
// The cluster is not affected, and another cluster at the same address does not count.

import { parseNodeAddress } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Member } from '../../core/raft/types.ts'
import { withDeadline } from '../../net/base/abort.ts'
import { dialAborted, identifyMember } from '../../net/cluster/dialer.ts'
import type { Certificate } from '../../net/secure/certificate.ts'
import { makeExchangeKeys } from '../../net/secure/crypto.ts'
import type { Identity, TrustPolicy } from '../../net/secure/handshake.ts'
import type { Clock } from '../base/clock.ts'
import type { NodeIdentity } from '../keys/identity.ts'

/** A restore waits this long for lost managers. It allows two round trips on a satellite link. */
const timeoutMs = 3_000

/** Throws `failed-precondition` if the saved node or a quorum of the saved managers responds. */
export async function refuseRunningCluster(
  saved: NodeIdentity,
  members: readonly Member[],
  clock: Clock,
): Promise<void> {
  const voters = members.filter(({ isVoter }) => isVoter)
  const found = await Promise.all(voters.map(({ address }) => identify(address, saved, clock)))
  const hasQuorum = found.filter((each) => each?.role === 'manager').length * 2 > voters.length
  if (!hasQuorum && !found.some((each) => each?.nodeId === saved.nodeId)) return
  const addresses = voters.filter((_, at) => found[at]).map(({ address }) => address)
  throw new CodedError(
    'failed-precondition',
    `the backup's cluster is still running at ${addresses.join(', ')}, and would lose all changes since the backup; rehearse on a machine that reaches neither the cluster nor its backup targets; to restore anyway, stop those managers or add --force`,
  )
}

async function identify(
  text: string,
  { clusterId, nodeId, certificate, clusterKey, formerKeys }: NodeIdentity,
  clock: Clock,
): Promise<Certificate | undefined> {
  const address = parseNodeAddress(text)
  if (address === undefined) return undefined
  const keys = makeExchangeKeys()
  const identity: Identity = {
    clusterId,
    nodeId,
    keys,
    certificate,
    clusterKey,
    successions: [],
    incarnation: '',
  }
  let verified: Certificate | undefined
  const trust: TrustPolicy = {
    clusterKeys: () => [clusterKey, ...formerKeys],
    roleOf: (responder) => {
      verified = responder
      throw dialAborted()
    },
  }
  await withDeadline({ clock, timeoutMs, reason: dialAborted() }, (signal) =>
    identifyMember(address, { identity, trust, timers: clock, signal }),
  ).catch((error: unknown) => {
    if (!(error instanceof CodedError)) throw error
  })
  return verified
}
