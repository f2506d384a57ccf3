// Interprets the HTTP header Accept-Encoding (RFC 9110, 12.5.3).

/**
 * Reports whether a client accepts gzip and does not prefer an uncompressed response. A client that
 * sends no Accept-Encoding gets no gzip, because most such clients cannot decode it.
 */
export function acceptsGzip(header: string | undefined): boolean {
  const weights = new Map<string, number>()
  for (const item of (header ?? '').toLowerCase().split(',')) {
    const [coding = '', ...parameters] = item.split(';').map((part) => part.trim())
    const weight = parameters.find((one) => /^q\s*=/.test(one))?.split('=')[1] ?? '1'
    // A weight that is not a number counts as a refusal.
    weights.set(coding, Number(weight) || 0)
  }
  const weight = weights.get('gzip') ?? weights.get('x-gzip') ?? weights.get('*') ?? 0
  return weight > 0 && weight >= (weights.get('identity') ?? 0)
}
