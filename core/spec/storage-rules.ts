// Validates the service labels for copies and backups of volumes (core/object/volume). Each function
// returns or throws the reason why a value is invalid.

import { nextTime, parseCron } from '../base/cron.ts'
import { notADuration, nsPerMs, parseDuration, readDuration } from '../base/time.ts'
import { isGlobal, isJob, type ServiceSpec } from '../object/service.ts'
import { keepsImageVolumes } from '../object/volume/replica-volumes.ts'
import {
  backupKeepLabel,
  backupScheduleLabel,
  copiesLabel,
  copiesMax,
  describeRetention,
  parseRetention,
} from '../object/volume/storage-labels.ts'
import { pinLabel, staysWithData } from '../object/volume/volume.ts'

export function copiesFault(value: string, spec: ServiceSpec): string | undefined {
  if (!/^[1-9]$/.test(value) || Number(value) > copiesMax) {
    return `"${value}" must be a number from 1 to ${copiesMax}, which includes the node that runs the task`
  }
  if (value === '1') return undefined
  return isGlobal(spec.mode)
    ? `a global service has a separate volume on each node, which cannot have copies: use ${backupScheduleLabel} instead`
    : dataFault(spec)
}

export function intervalFault(value: string): string | undefined {
  return durationFault(value, '1s', '24h')
}

export function failoverFault(value: string, { labels }: ServiceSpec): string | undefined {
  const hasCopies = Number(labels[copiesLabel]) > 1
  return durationFault(value, '1s', '720h') ?? needs(hasCopies, `${copiesLabel}=2 or more`)
}

export function pauseFault(value: string): string | undefined {
  const fault = value === 'stop' ? undefined : durationFault(value, '10ms', '10m')
  return fault && `${fault}, or the word stop`
}

export function backupScheduleFault(value: string, spec: ServiceSpec): string | undefined {
  return cronFault(value) ?? dataFault(spec)
}

export function backupTargetFault(value: string): string | undefined {
  return /^[a-zA-Z0-9][\w.-]*$/.test(value)
    ? undefined
    : 'the value must be the name of the secret that describes the target'
}

export function backupCommandFault(_: string, { mode }: ServiceSpec): string | undefined {
  return isJob(mode) ? 'a job has no permanent container in which the command could run' : undefined
}

export function backupVerifyFault(value: string, { labels }: ServiceSpec): string | undefined {
  return cronFault(value) ?? needs(Boolean(labels[backupScheduleLabel]), backupScheduleLabel)
}

/** Spells out a new, valid retention that has months, because "6m" means minutes in a duration. */
export function retentionNotes(spec: ServiceSpec, before?: ServiceSpec): readonly string[] {
  const text = spec.labels[backupKeepLabel] ?? ''
  return text.includes('m') && text !== before?.labels[backupKeepLabel]
    ? [`Service ${spec.name} keeps these backups: ${describeRetention(parseRetention(text))}.`]
    : []
}

/** Returns or throws the reason why the text is not a cron expression that fires. */
export function cronFault(value: string): string | undefined {
  return nextTime({ ...parseCron(value), zone: 0 }, 0) === undefined
    ? `"${value}" specifies a date that does not exist`
    : undefined
}

/** Only a node can tell whether the image has a VOLUME, so `agent status` reports if it has none. */
function dataFault(spec: ServiceSpec): string | undefined {
  return keepsImageVolumes(spec) || staysWithData({ spec: spec.task, serviceLabels: spec.labels })
    ? undefined
    : `the service has no named volume on a local disk: mount one (also for a VOLUME of the image), or pin a bind mount with the label ${pinLabel}`
}

function needs(isMet: boolean, label: string): string | undefined {
  return isMet ? undefined : `this label has no effect without ${label}`
}

function durationFault(value: string, least: string, most: string): string | undefined {
  const ns = readDuration(value)
  if (ns === undefined) return notADuration(value)
  return ns >= parseDuration(least) && ns <= parseDuration(most) && ns % nsPerMs === 0
    ? undefined
    : `"${value}" must be a duration from ${least} to ${most}`
}
