// Validates the service labels for copies and backups of volumes (core/object/volume). Each function
// returns or throws the reason why a value is invalid.

import { nextTime, parseCron } from '../base/cron.ts'
import { CodedError } from '../base/error.ts'
import { nsPerMs, parseDuration } from '../base/time.ts'
import { isJob, type ServiceSpec } from '../object/service.ts'
import { backupScheduleLabel, copiesLabel, copiesMax } from '../object/volume/storage-labels.ts'
import { pinLabel, staysWithData } from '../object/volume/volume.ts'

export function copiesFault(value: string, spec: ServiceSpec): string | undefined {
  if (!/^[1-9]$/.test(value) || Number(value) > copiesMax) {
    return `"${value}" must be a number from 1 to ${copiesMax}, which includes the node that runs the task`
  }
  if (value === '1') return undefined
  return spec.mode.type === 'global' || spec.mode.type === 'global-job'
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

/** Returns or throws the reason why the text is not a cron expression that fires. */
export function cronFault(value: string): string | undefined {
  return nextTime({ ...parseCron(value), zone: 0 }, 0) === undefined
    ? `"${value}" specifies a date that does not exist`
    : undefined
}

function dataFault({ labels, task }: ServiceSpec): string | undefined {
  return staysWithData({ spec: task, serviceLabels: labels })
    ? undefined
    : `the service has no named volume on a local disk: mount one (also for a VOLUME of the image), or pin a bind mount with the label ${pinLabel}`
}

function needs(isMet: boolean, label: string): string | undefined {
  return isMet ? undefined : `this label has no effect without ${label}`
}

function durationFault(value: string, least: string, most: string): string | undefined {
  try {
    const ns = parseDuration(value)
    if (ns >= parseDuration(least) && ns <= parseDuration(most) && ns % nsPerMs === 0)
      return undefined
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
  }
  return `"${value}" must be a duration from ${least} to ${most}, written with a unit as in 30s or 5m`
}
