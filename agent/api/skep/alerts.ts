// Serves POST /skep/alerts/{secret}/test (also served as /tell). This manager sends an alert about
// the cluster's current problems to one alert target, such as a webhook. The user can thus check
// that the target works. The test alert is not recorded in the cluster state.

import { statusMessage } from '../../../core/alert/message.ts'
import { isHeartbeatTarget } from '../../../core/alert/outbox.ts'
import { CodedError } from '../../../core/base/error.ts'
import { alertLabel, isAlertTarget } from '../../../core/object/alert.ts'
import { alertTargetWarnings } from '../../../core/spec/alert-target.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { clusterName } from '../../../core/store/cluster-name.ts'
import { findSecret } from '../../../core/store/query.ts'
import { systemClock } from '../../base/clock.ts'
import { Notifier } from '../../outbound/notifier.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { param, sendJson } from '../http/request-context.ts'
import { readView } from '../read-view.ts'
import { createViewSource } from './overview-source.ts'

const noHeartbeat = `A cluster without power or Internet access cannot send alerts. To notice such an outage, pipe the URL of an uptime monitor into "agent secret create --label ${alertLabel}=alive alive -".`

/**
 * Sends a test alert to the target that a secret describes. Throws `not-found`,
 * `failed-precondition` if the secret does not describe an alert target, or `unavailable` if
 * delivery fails.
 */
export async function sendTestAlert(call: ClusterRequestContext): Promise<void> {
  const { backend, log } = call.api
  const view = await readView(call)
  const { spec } = findSecret(view, param(call))
  if (!isAlertTarget(spec)) {
    const text = `secret ${spec.name} is not an alert receiver: create one with "agent secret create --label ${alertLabel}=ntfy NAME -"`
    throw new CodedError('failed-precondition', text)
  }
  const input = await createViewSource(backend).examined()
  const { nowMs, utcOffsetMs = 0 } = input
  const sender = {
    nowMs,
    utcOffsetMs,
    id: backend.state().nodeId ?? '',
    cluster: clusterName(view),
  }
  const notifier = new Notifier({ clock: systemClock, log })
  const fault = await notifier.deliver(
    spec,
    statusMessage(conditionsOf(input.view, input), sender, view),
  )
  notifier.close()
  if (fault !== undefined) {
    throw new CodedError(
      'unavailable',
      `cannot deliver the test alert to ${spec.name}: ${fault.reason}`,
    )
  }
  const hasHeartbeat = view.all('secret').some(isHeartbeatTarget)
  const warnings = [...alertTargetWarnings(spec), ...(hasHeartbeat ? [] : [noHeartbeat])]
  sendJson(call, 200, { Name: spec.name, ...(warnings.length > 0 && { Warnings: warnings }) })
}
