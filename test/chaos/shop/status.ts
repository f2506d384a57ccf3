// Reads `agent status` as an operator who knows that one node is switched off. That node alone makes the
// command fail, so the exit status could neither show that a fault is reported nor that it is over.

import type { Machine } from '../machine.ts'
import { remoteService } from './project.ts'

export interface ShopStatus {
  /** True if nothing is reported except the offline node and its own task. */
  readonly isQuiet: boolean
  readonly reportsOfflineNode: boolean
  readonly text: string
}

interface Row {
  readonly Kind: string
  readonly Subject: string
  readonly Follows: readonly string[]
}

export async function readStatus(manager: Machine, offline?: Machine): Promise<ShopStatus> {
  const { code, stdout, stderr } = await manager.cli(['status'])
  const text = stdout + stderr
  if (code === 0 || offline === undefined)
    return { isQuiet: code === 0, reportsOfflineNode: false, text }
  const json = await manager.cli(['status', '--format=json'])
  const rows = (json.stdout.match(/^\{.*/gm) ?? []).map((line): Row => JSON.parse(line))
  const own = rows.find(({ Kind, Subject }) => Kind === 'node' && Subject === offline.name)
  const isHarmless = own?.Follows.every((message) => message.startsWith(remoteService)) === true
  return { isQuiet: isHarmless && rows.length === 1, reportsOfflineNode: own !== undefined, text }
}
