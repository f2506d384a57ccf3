// Implements `init`, `join`, `leave` and `swarm update`.

import { equal } from '../../../core/base/equal.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { ApiClient } from '../api.ts'
import type { InfoJson } from '../api-json.ts'
import { attempt, type CommandContext, exitError } from '../command.ts'
import type { FlagValues } from '../flags/flags.ts'
import { readUint } from '../flags/number.ts'
import { parseAddressRanges, parseNodeAddress } from '../flags/swarm.ts'
import { type WarningsJson, writeLine, writeWarnings } from '../messages.ts'
import { acmeRequest, checkAcmeKnown, sendAcme } from './acme.ts'
import { addressPoolRequest, sendAddressPool, warnAboutPool } from './address-pool.ts'
import { clusterSpec, getCluster, updateCluster } from './cluster-spec.ts'
import { prepareHostLabels } from './host-labels.ts'
import { writeJoinLines } from './join-tokens.ts'
import { recoverSwarm } from './recover.ts'
import { confirmTrustedNodes } from './trusted-nodes.ts'
import { writeUnlockKey } from './unlock-key.ts'

/** The content of --token-file. With this flag, all arguments are addresses. */
interface TokenFromFile {
  readonly token: string
}

const availabilities = ['active', 'pause', 'drain']

function availabilityOf(flags: FlagValues): string {
  const text = flags.isSet('availability') ? flags.text('availability') : ''
  if (text === '' && !flags.isSet('availability')) return ''
  if (availabilities.includes(text.toLowerCase())) return text.toLowerCase()
  throw exitError(
    `invalid availability ${JSON.stringify(text)}, only active, pause and drain are supported`,
    1,
  )
}

/** Reports whether `init` only shows a recovery. Throws if --dry-run is given for anything else. */
export function isDryRun({ flags }: CommandContext): boolean {
  if (!flags.isSet('dry-run') || !flags.isOn('dry-run')) return false
  if (flags.isOn('force-new-cluster')) return true
  throw exitError('--dry-run requires --force-new-cluster', 1)
}

/** Makes this node the first manager, and prints the command with which other nodes join. */
export async function initSwarm(context: CommandContext): Promise<undefined> {
  const { api, flags, io } = context
  if (isDryRun(context)) return recoverSwarm(context)
  const request = await initRequest(context)
  const acme = await acmeRequest(context, { isNewCluster: !flags.isOn('force-new-cluster') })
  if (acme !== undefined) await checkAcmeKnown(context)
  const nodeId = await postInit(api, request)
  writeLine(io.stdout, `Swarm initialized: current node (${nodeId}) is now a manager.\n`)
  await writeJoinLines(context, { role: 'worker', nodeId })
  writeLine(
    io.stdout,
    "To add a manager to this swarm, run 'agent token manager' and follow the instructions.",
  )
  if (flags.isOn('autolock')) await writeUnlockKey(context)
  writeReachWarnings(io, await api.get<InfoJson>('/info'))
  warnAboutPool(io, request.DefaultAddrPool)
  // The ACME settings are sent last, so that a failure cannot prevent the unlock key from being
  // shown.
  if (acme !== undefined) {
    const what =
      'the cluster was created, but the ACME server was not set; run "agent swarm update --acme URL"'
    await attempt(what, () => sendAcme(context, acme))
  }
  return undefined
}

/** Builds the request body of `init`. Throws for the first invalid flag. */
export async function initRequest({ flags, io }: Pick<CommandContext, 'flags' | 'io'>) {
  return {
    ListenAddr: listenAddressOf(flags),
    AdvertiseAddr: flags.text('advertise-addr'),
    DataPathAddr: flags.text('data-path-addr'),
    DataPathPort: readUint(flags.text('data-path-port') || '0'),
    ForceNewCluster: flags.isOn('force-new-cluster'),
    Spec: await clusterSpec({}, { flags, io }),
    AutoLockManagers: flags.isOn('autolock'),
    Availability: availabilityOf(flags),
    DefaultAddrPool: flags.all('default-addr-pool').flatMap(parseAddressRanges),
    SubnetSize: readUint(flags.text('default-addr-pool-mask-length') || '24'),
  }
}

/** Returns the empty string if the flag is absent, so that the daemon's --listen-addr applies. */
function listenAddressOf(flags: FlagValues): string {
  return flags.isSet('listen-addr') ? parseNodeAddress(flags.text('listen-addr')) : ''
}

/** Prints the daemon's warnings about a firewall or a listen address that keeps other nodes out. */
function writeReachWarnings(io: CommandContext['io'], { Warnings }: InfoJson): void {
  for (const text of Warnings ?? [])
    if (/firewall|--listen-addr/.test(text)) writeLine(io.stderr, text)
}

async function postInit(api: ApiClient, body: unknown): Promise<string> {
  try {
    return await api.post<string>('/swarm/init', { body })
  } catch (error) {
    const needsAddress =
      /could not choose an IP address to advertise|could not find the system's IP address/
    if (!(error instanceof CodedError) || !needsAddress.test(error.message)) throw error
    throw exitError(`${error.message} - specify one with --advertise-addr`, 1)
  }
}

export function joinSwarm(context: CommandContext): Promise<undefined> {
  const { flags, args } = context
  return join(context, requestOf(flags, { token: flags.text('token'), remotes: args }))
}

/**
 * Implements `join TOKEN [HOST:PORT]`. The address is optional because a Skep token contains the
 * managers' addresses.
 */
export function joinByToken(context: CommandContext, file?: TokenFromFile): Promise<undefined> {
  const body = joinRequest(context, file)
  return context.flags.isOn('readmit') ? readmit(context, body) : join(context, body)
}

async function readmit(
  { api, io }: CommandContext,
  body: ReturnType<typeof requestOf>,
): Promise<undefined> {
  const query = { readmit: '1' }
  writeWarnings(io, await api.post<WarningsJson | undefined>('/swarm/join', { body, query }))
  const info = await api.get<InfoJson>('/info')
  writeLine(io.stdout, `This node (${info.Swarm?.NodeID ?? ''}) was re-admitted as a worker.`)
  return undefined
}

/** Builds the request body of `join`. Throws if the token is missing or a flag is invalid. */
export function joinRequest(
  { args, flags }: Pick<CommandContext, 'args' | 'flags'>,
  file?: TokenFromFile,
) {
  if (file !== undefined) return requestOf(flags, { token: file.token, remotes: args })
  const flag = flags.text('token')
  const [token = '', ...remotes] = flag === '' ? args : [flag, ...args]
  if (token === '') {
    throw exitError(
      'a join token is required: run "agent token worker" on a manager, and run the command that it prints',
      1,
    )
  }
  return requestOf(flags, { token, remotes })
}

function requestOf(
  flags: FlagValues,
  to: { readonly token: string; readonly remotes: readonly string[] },
) {
  return {
    ListenAddr: listenAddressOf(flags),
    AdvertiseAddr: flags.text('advertise-addr'),
    DataPathAddr: flags.text('data-path-addr'),
    RemoteAddrs: to.remotes,
    JoinToken: to.token,
    ...(flags.isSet('proxy') && { Proxy: flags.text('proxy') }),
    Availability: availabilityOf(flags),
  }
}

async function join(
  { api, io }: CommandContext,
  body: ReturnType<typeof requestOf>,
): Promise<undefined> {
  const answer = await api.post<WarningsJson | undefined>('/swarm/join', { body })
  writeWarnings(io, answer)
  const info = await api.get<InfoJson>('/info')
  const role = info.Swarm?.ControlAvailable === true ? 'manager' : 'worker'
  writeLine(io.stdout, `This node joined a swarm as a ${role}.`)
  writeReachWarnings(io, info)
  return undefined
}

export async function leaveSwarm({ api, flags, io }: CommandContext): Promise<undefined> {
  const query = { force: flags.isOn('force') ? '1' : undefined }
  type Answer = (WarningsJson & { readonly DeferredJoinCancelled?: boolean }) | undefined
  const answer = await api.post<Answer>('/swarm/leave', { query })
  const isCancelled = answer?.DeferredJoinCancelled
  writeWarnings(io, answer)
  writeLine(io.stdout, isCancelled ? 'The deferred join was cancelled.' : 'Node left the swarm.')
  return undefined
}

export async function updateSwarm(context: CommandContext): Promise<undefined> {
  const { api, flags, io } = context
  const cluster = await getCluster(api)
  const caCert = cluster.TLSInfo?.TrustRoot ?? ''
  const spec = await clusterSpec(cluster.Spec ?? {}, { flags, io, caCert })
  const acme = await acmeRequest(context, { isNewCluster: false })
  const pool = addressPoolRequest(flags)
  if (flags.isSet('trusted-nodes')) await confirmTrustedNodes(context)
  const setHostLabels = flags.isSet('host-labels') ? await prepareHostLabels(context) : undefined
  // The pool, the ACME settings and --host-labels are sent before the cluster spec, because they
  // are the most likely to be rejected. Each of these requests changes the version of the cluster
  // object. The ACME server is set before --host-labels, because --host-labels can add host names
  // whose certificates are requested from that server.
  if (pool !== undefined) await sendAddressPool(context, pool)
  if (acme !== undefined) await sendAcme(context, acme)
  await setHostLabels?.()
  const update = async (base: typeof cluster): Promise<void> =>
    writeWarnings(io, await updateCluster(api, base, { spec, isForced: flags.isOn('force') }))
  if ((pool ?? acme ?? setHostLabels) === undefined) await update(cluster)
  else if (flags.given().some(({ name }) => !/^(acme|host-labels|default-addr-pool)/.test(name))) {
    const changed = await getCluster(api)
    await update(equal(changed.Spec, cluster.Spec) ? changed : cluster)
  }
  writeLine(io.stdout, 'Swarm updated.')
  const isNewlyLocked =
    spec.EncryptionConfig?.AutoLockManagers === true &&
    cluster.Spec?.EncryptionConfig?.AutoLockManagers !== true
  if (isNewlyLocked) {
    await writeUnlockKey(context)
    writeLine(io.stdout, exposedText)
  }
  return undefined
}

/**
 * The advice that is printed after autolock is enabled. The managers' own keys are rotated
 * automatically. The user must rotate the cluster key and the join tokens manually, because that
 * rotation invalidates the existing join tokens.
 */
const exposedText = `
Until now, the cluster key and the join tokens were readable on the managers'
disks. To invalidate any copies, run the following commands while all nodes are
up, and use the new tokens to add nodes:

    agent ca --rotate
    agent token worker --rotate
    agent token manager --rotate`
