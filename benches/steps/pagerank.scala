// PageRank with Spark's RDDs, as in examples/chains. The links are partitioned and cached once, and joins need no shuffle.
import org.apache.spark.HashPartitioner

val parts = new HashPartitioner(16)
val edges = sc.textFile(sys.env("INPUT")).map { line => val space = line.indexOf(' '); (line.take(space).toInt, line.drop(space + 1).toInt) }
val links = edges.groupByKey(parts).mapValues(_.toArray).cache()
var ranks = links.mapValues(_ => 1.0)
for (_ <- 1 to 20) {
  val shares = links.join(ranks).flatMap { case (page, (targets, rank)) => Iterator((page, 0.0)) ++ targets.iterator.map((_, rank / targets.length)) }
  ranks = shares.reduceByKey(parts, _ + _).mapValues(0.15 + 0.85 * _)
}
ranks.map { case (page, rank) => s"$page\t$rank" }.saveAsTextFile("out")
sys.exit(0)
