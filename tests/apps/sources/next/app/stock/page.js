export default function Stock() {
  return <h1>{crypto.randomUUID()}</h1>;
}
