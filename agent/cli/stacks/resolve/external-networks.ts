// Checks the external networks of a stack. The instructions of many Compose projects create such a network
// with a plain `network create`, which gives it to the manager's engine alone. Services cannot use that
// network, so a deployment replaces it with a cluster network, provided that nothing else uses it.

import { CodedError, hasCode } from '../../../../core/base/error.ts'
import { type JsonRecord, list, record, text, texts } from '../../../../core/base/loose-json.ts'
import { shellWord } from '../../../../core/base/shell-word.ts'
import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import { runsOnEachNode } from '../../../../core/compose/each-node.ts'
import { sharedNetworkText } from '../../../../core/compose/each-node-checks.ts'
import { stackNetworks } from '../../../../core/compose/stack.ts'
import { wholeFile } from '../../../../core/compose/whole-file.ts'
import { composeProjectLabel } from '../../../../core/object/container-labels.ts'
import { lanDriver } from '../../../../core/object/lan.ts'
import { lanCreateFlags, parseNetworkSpec } from '../../../../core/spec/network-json.ts'
import { validateNetwork } from '../../../../core/spec/validate.ts'
import { formatFilters } from '../../api.ts'
import type { CommandContext } from '../../command.ts'
import { exitError } from '../../command.ts'
import { writeWarning } from '../../messages.ts'
import type { LoadedFiles } from './compose-files.ts'

/** The networks that exist on every engine, and therefore need no lookup. */
const predefinedNetworks = ['default', 'bridge', 'host', 'none']
/** The subnet is free only when the node has reported that the old network's route is gone, within 30 s. */
const creation = { attemptsMax: 120, pauseMs: 500 }

/** Throws if a network is missing or unusable. Returns the local networks that `convertNetwork` must replace. */
export async function checkExternalNetworks(
  context: CommandContext,
  { stack, file }: LoadedFiles,
  { isDeploying }: { readonly isDeploying: boolean },
): Promise<readonly JsonRecord[]> {
  const { api, io } = context
  const local: JsonRecord[] = []
  for (const name of stackNetworks(stack, file).external) {
    if (predefinedNetworks.includes(name)) continue
    const flags = `--driver ${runsOnEachNode(file) ? 'bridge --scope swarm' : 'overlay'} --attachable`
    const create = (words = flags): string => `"agent network create ${words} ${name}"`
    const network = await api
      .get<JsonRecord>(`/networks/${encodeURIComponent(name)}`)
      .catch((error: unknown) => {
        if (!hasCode(error, 'not-found')) throw error
        throw exitError(
          `network "${name}" is declared as external, but could not be found. You need to create a swarm-scoped network before the stack is deployed: run ${create()}, or use --driver macvlan --scope swarm for addresses on the LAN`,
          1,
        )
      })
    if (runsOnEachNode(file) && network['Driver'] === 'overlay')
      writeWarning(io, sharedNetworkText(name, `replace it with ${create()}`))
    if (network['Scope'] === 'swarm') continue
    const obstacle = await findObstacle(context, file, network)
    if (obstacle !== undefined || !isDeploying) {
      const remedy =
        obstacle === undefined
          ? 'A deployment replaces it with a cluster network'
          : `Skep does not replace it, because ${obstacle}. Remove it, and run ${create(lanCreateFlags(network))}`
      throw exitError(
        `network "${name}" is declared as external, but it is not in the right scope: "${text(network['Scope'])}" instead of "swarm". ${remedy}`,
        1,
      )
    }
    local.push(network)
  }
  return local
}

async function findObstacle(
  { api }: CommandContext,
  file: ComposeFile,
  network: JsonRecord,
): Promise<string | undefined> {
  if (file.rules !== 'compose') return "the stack has Swarm's rules"
  if (await api.isOlderThan('0.4.0')) return 'the manager runs an older version'
  const project = texts(network['Labels'])[composeProjectLabel]
  if (project !== undefined) return `it belongs to the Compose project ${project}`
  const filters = formatFilters({ network: [text(network['Id']), text(network['Name'])] })
  const [user] = await api.get<readonly JsonRecord[]>('/containers/json', {
    query: { all: '1', filters },
  })
  if (user !== undefined) return `the container ${text(list(user['Names'])[0]).slice(1)} uses it`
  try {
    validateNetwork(parseNetworkSpec(clusterRequest(file, network)))
    return undefined
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return `a cluster network cannot have its settings (${error.message})`
  }
}

/**
 * Replaces a local network with a cluster network. Both cannot exist together, so the local network is
 * created again after a failure or a signal. A killed client cannot do that, and names the command first.
 */
export async function convertNetwork(
  { api, io }: CommandContext,
  file: ComposeFile,
  network: JsonRecord,
): Promise<void> {
  const body = clusterRequest(file, network)
  const others =
    network['Driver'] === lanDriver
      ? 'Only services can use it.'
      : "Other containers can join it through the agent's socket."
  const subnets = list(record(network['IPAM'])['Config']).map(
    (pool) => `--subnet ${text(record(pool)['Subnet'])}`,
  )
  const words = [lanCreateFlags(network) ?? subnets, shellWord(text(network['Name']))].flat()
  writeWarning(
    io,
    `The unused external network ${network['Name']} exists only on the manager, so it is replaced with a cluster network of the same name. ${others} If the network is missing after a lost connection, run "agent network create ${words.join(' ')}".`,
  )
  let isInterrupted = false
  const release = io.onSignal(() => {
    isInterrupted = true
  })
  try {
    await api.delete(`/networks/${network['Id']}`)
    for (let attempt = 1; ; attempt++) {
      try {
        await api.post('/networks/create', { body })
        break
      } catch (error) {
        if (isInterrupted || attempt === creation.attemptsMax) {
          await api.post('/networks/create', { body: localRequest(network) })
          if (isInterrupted) break
          throw error
        }
      }
      await io.sleep(creation.pauseMs, new AbortController().signal)
    }
  } finally {
    release()
  }
  if (isInterrupted)
    throw exitError('nothing was deployed, because the command was interrupted', 130)
}

function localRequest({
  Name,
  Driver,
  Labels,
  Internal,
  EnableIPv6,
  IPAM,
  Options,
}: JsonRecord): JsonRecord {
  return { Name, Driver, Labels, Internal, EnableIPv6, IPAM, Options }
}

function clusterRequest(file: ComposeFile, network: JsonRecord): JsonRecord {
  // Newer engines repeat these two fields among the options.
  const options = Object.entries(texts(network['Options'])).filter(
    ([key]) => !/\.enable_ipv[46]$/.test(key),
  )
  const request = { ...localRequest(network), Scope: 'swarm', Options: Object.fromEntries(options) }
  if (network['Driver'] !== 'bridge') return request
  // Engines choose their own subnets from the same few, so other nodes are likely to have such a subnet too.
  const isAutomatic = (subnet: string): boolean => /^172\..*\/16$|^192\.168\..*\/20$/.test(subnet)
  const isNamed = (subnet: string): boolean =>
    JSON.stringify(wholeFile(file).services).includes(`${subnet.split('.', 2).join('.')}.`)
  const Config = list(record(network['IPAM'])['Config']).filter((pool) => {
    const subnet = text(record(pool)['Subnet'])
    return !isAutomatic(subnet) || isNamed(subnet)
  })
  return {
    ...request,
    Driver: runsOnEachNode(file) ? 'bridge' : 'overlay',
    Attachable: true,
    IPAM: { Config },
  }
}
