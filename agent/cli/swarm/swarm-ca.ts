// Implements `swarm ca`, which prints the root certificate, or rotates it and shows the progress
// across the nodes.

import { createHash } from 'node:crypto'
import { formatAbsent } from '../../../core/status/wording.ts'
import { warnAboutKeys } from '../access/access.ts'
import type { ClusterJson, ExternalCaJson, NodeJson, TlsInfoJson } from '../api-json.ts'
import { type CommandContext, exitError, messageOf } from '../command.ts'
import { interruptible, pollEveryMs } from '../interruptible.ts'
import { writeLine, writeWarning } from '../messages.ts'
import { type ProgressWriter, progressWriter, writeContinuing } from '../output/progress-lines.ts'
import { caConfig, readPem, updateCluster } from './cluster-spec.ts'
import { activeTokenNames, warnAboutRevoked } from './named-tokens.ts'

export async function manageCa(context: CommandContext): Promise<undefined> {
  const { api, flags, io } = context
  const [caCert, caKey] = [await pemFlag(context, 'ca-cert'), await pemFlag(context, 'ca-key')]
  const cluster = await api.get<ClusterJson>('/swarm')
  if (!flags.isOn('rotate')) {
    for (const name of ['ca-cert', 'ca-key', 'cert-expiry', 'compromised', 'external-ca']) {
      if (flags.isSet(name)) {
        throw exitError(`\`--${name}\` flag requires the \`--rotate\` flag to update the CA`, 1)
      }
    }
    writeTrustRoot(context, cluster)
    return undefined
  }
  const isCompromised = flags.isOn('compromised')
  const spec = await rotatedSpec(context, { cluster, caCert, caKey })
  const tokenNames = await activeTokenNames(context)
  await warnAboutKeys(context)
  await updateCluster(api, cluster, { spec, isCompromised })
  warnAboutRevoked(context, tokenNames)
  if (isCompromised) {
    await writeNodesToRejoin(context)
    return undefined
  }
  if (flags.isOn('detach')) return undefined
  await followRotation(context, progressWriter(io.stdout, { isQuiet: flags.isOn('quiet') }))
  if (!flags.isOn('quiet')) writeTrustRoot(context, await api.get<ClusterJson>('/swarm'))
  return undefined
}

/**
 * Lists the workers that must be re-admitted. These workers identify the cluster only by the
 * compromised cluster key, which can no longer be trusted.
 */
async function writeNodesToRejoin({ api, io }: CommandContext): Promise<void> {
  const nodes = await api.get<readonly NodeJson[]>('/nodes')
  const workers = nodes.filter((node) => node.Spec?.Role === 'worker')
  writeLine(
    io.stdout,
    'The cluster key and both join tokens have been replaced. The managers have the new key.',
  )
  if (workers.length === 0) return
  writeLine(
    io.stdout,
    'The following nodes must rejoin. On each, run "agent join --readmit TOKEN" with the new worker token:',
  )
  for (const node of workers) {
    writeLine(io.stdout, `  ${node.ID ?? ''}  ${node.Description?.Hostname ?? ''}`)
  }
}

/**
 * Reads the PEM file that a flag names, or returns '' if the flag is not set. A failure is reported
 * as an invalid flag value.
 */
async function pemFlag({ flags, io, path }: CommandContext, name: string): Promise<string> {
  if (!flags.isSet(name)) return ''
  const file = flags.text(name)
  try {
    return await readPem(io, file)
  } catch (error) {
    throw exitError(
      `invalid argument ${JSON.stringify(file)} for "--${name}" flag: ${messageOf(error)}\n\nUsage:  ${path} [OPTIONS]\n\nRun '${path} --help' for more information`,
      125,
    )
  }
}

async function rotatedSpec(
  { flags, io }: CommandContext,
  rotation: { readonly cluster: ClusterJson; readonly caCert: string; readonly caKey: string },
) {
  const { cluster, caCert, caKey } = rotation
  const hasCert = flags.isSet('ca-cert')
  if (flags.isSet('external-ca') && !hasCert) {
    throw exitError(
      "rotating to an external CA requires the `--ca-cert` flag to specify the external CA's cert - to add an external CA with the current root CA certificate, use the `update` command instead",
      1,
    )
  }
  if (hasCert && !flags.isSet('external-ca') && !flags.isSet('ca-key')) {
    throw exitError(
      'the --ca-cert flag requires that a --ca-key flag and/or --external-ca flag be provided as well',
      1,
    )
  }
  const spec = cluster.Spec ?? {}
  const config: { ForceRotate?: number; ExternalCAs?: readonly ExternalCaJson[] } = await caConfig(
    spec,
    { flags, io, caCert },
  )
  const isOwn = caCert === '' && caKey === ''
  return {
    ...spec,
    CAConfig: {
      ...config,
      ...(caCert === '' ? {} : { SigningCACert: caCert }),
      ...(caKey === '' ? {} : { SigningCAKey: caKey }),
      ...(isOwn ? { ForceRotate: (config.ForceRotate ?? 0) + 1 } : {}),
    },
  }
}

function writeTrustRoot({ io }: CommandContext, cluster: ClusterJson): void {
  const root = cluster.TLSInfo?.TrustRoot ?? ''
  if (root === '') throw exitError('No CA information available', 1)
  writeLine(io.stdout, root.trim())
}

async function followRotation(context: CommandContext, write: ProgressWriter): Promise<void> {
  const { api, io } = context
  await interruptible(io, async (signal) => {
    for (const id of ['desired root digest', certs, roots]) write({ id, action: '' })
    for (let isDone = false; ; ) {
      const cluster = await api.get<ClusterJson>('/swarm')
      if (isDone) return
      const nodes = await api.get<readonly NodeJson[]>('/nodes')
      const present = nodes.filter(({ Status }) => Status?.State !== 'down')
      isDone = drawRotation(write, cluster, present)
      if (isDone && present.length < nodes.length)
        writeWarning(io, formatAbsent(nodes.length - present.length))
      await io.sleep(pollEveryMs, signal)
      if (!signal.aborted) continue
      if (!isDone) writeContinuing(write, 'agent info')
      return
    }
  })
}

const certs = '  rotated TLS certificates'
const roots = '  rotated CA certificates'

function drawRotation(
  write: ProgressWriter,
  cluster: ClusterJson,
  nodes: readonly NodeJson[],
): boolean {
  const wanted: TlsInfoJson = cluster.TLSInfo ?? {}
  const digest = createHash('sha256')
    .update(wanted.TrustRoot ?? '')
    .digest('hex')
  write({ id: 'desired root digest', action: `sha256:${digest}` })
  const infos = nodes.map((node): TlsInfoJson => node.Description?.TLSInfo ?? {})
  const total = infos.length
  const rightCerts = infos.filter(
    (info) =>
      info.CertIssuerPublicKey === wanted.CertIssuerPublicKey &&
      info.CertIssuerSubject === wanted.CertIssuerSubject,
  ).length
  const rightRoots = infos.filter((info) => info.TrustRoot === wanted.TrustRoot).length
  write({ id: certs, action: '', current: rightCerts, total, units: 'nodes' })
  const isTurning = rightCerts < total || cluster.RootRotationInProgress === true
  // The progress bar for the new root certificate shows 0 nodes until every node has a certificate
  // that the new root issued.
  write({ id: roots, action: ' ', current: isTurning ? 0 : rightRoots, total, units: 'nodes' })
  return !isTurning && rightRoots === total
}
