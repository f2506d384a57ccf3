// Implements Punycode (RFC 3492), which encodes a Unicode DNS label with ASCII letters, digits and
// hyphens.
//
//   "bücher"  ->  "bcher-kva"     the ASCII characters, then the other characters and their positions

const base = 36
const thresholdMin = 1
const thresholdMax = 26
const skew = 38
const damp = 700
const firstBias = 72
const firstCodePoint = 0x80

/**
 * Encodes a label, without the prefix "xn--" (RFC 3492, 6.3). The running time is quadratic in the
 * label's length.
 */
export function encodePunycode(label: string): string {
  const points = Array.from(label, (character) => character.codePointAt(0) ?? 0)
  const ascii = String.fromCodePoint(...points.filter((point) => point < firstCodePoint))
  const others = [...new Set(points.filter((point) => point >= firstCodePoint))]
  let text = ascii === '' ? '' : `${ascii}-`
  let [done, next, delta, bias] = [ascii.length, firstCodePoint, 0, firstBias]
  for (const current of others.sort((a, b) => a - b)) {
    delta += (current - next) * (done + 1)
    for (const point of points) {
      if (point < current) delta++
      if (point !== current) continue
      text += encodeDelta({ delta, bias })
      bias = adaptBias({ delta, count: done + 1, isFirst: done === ascii.length })
      delta = 0
      done++
    }
    delta++
    next = current + 1
  }
  return text
}

/** Encodes a variable-length integer (RFC 3492, 3.3). */
function encodeDelta({ delta, bias }: { readonly delta: number; readonly bias: number }): string {
  let text = ''
  let rest = delta
  for (let weight = base; ; weight += base) {
    const threshold = Math.min(Math.max(weight - bias, thresholdMin), thresholdMax)
    if (rest < threshold) return text + digit(rest)
    text += digit(threshold + ((rest - threshold) % (base - threshold)))
    rest = Math.floor((rest - threshold) / (base - threshold))
  }
}

function digit(value: number): string {
  return 'abcdefghijklmnopqrstuvwxyz0123456789'.charAt(value)
}

/** Implements the bias adaptation function (RFC 3492, 6.1). */
function adaptBias(step: {
  readonly delta: number
  readonly count: number
  readonly isFirst: boolean
}): number {
  let delta = Math.floor(step.delta / (step.isFirst ? damp : 2))
  delta += Math.floor(delta / step.count)
  let weight = 0
  for (; delta > ((base - thresholdMin) * thresholdMax) / 2; weight += base) {
    delta = Math.floor(delta / (base - thresholdMin))
  }
  return weight + Math.floor(((base - thresholdMin + 1) * delta) / (delta + skew))
}
