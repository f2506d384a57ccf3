// Decides which of several nodes may use an address on a LAN. Each contender marks its probes, and yields
// to any device that answers for the address, and to any higher mark.
//
//   0 the letter L   1 the stage   2 four random bytes
//
// A winner keeps sending its mark until its container answers, so the address is never undefended.

const contestStages = { probing: 0, starting: 1, running: 2 } as const

export const contestRankBytes = 4
const magic = 0x4c

export function contestMark(stage: keyof typeof contestStages, rank: Uint8Array): Uint8Array {
  return Uint8Array.of(magic, contestStages[stage], ...rank)
}

/** Reports whether the owner of the mark `own` must leave the address to the sender of `other`. */
export function mustYield(own: Uint8Array, other: Uint8Array): boolean {
  const at = own.findIndex((byte, index) => byte !== other[index])
  return at > 0 && (other[at] ?? 0) > (own[at] ?? 0)
}
