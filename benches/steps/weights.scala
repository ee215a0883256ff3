// TF-IDF with Spark's RDDs, as in examples/chains. Tasks read the listed files themselves, which spares Hadoop's listing.
import java.nio.file.{Files, Paths}

val names = scala.io.Source.fromFile(sys.env("INPUT")).getLines.filter(name => Files.size(Paths.get(name)) > 0).toArray
val shared = sc.broadcast(names)
val shares = sc.parallelize(names.indices, 32).flatMap { file =>
  val text = Files.readAllBytes(Paths.get(shared.value(file)))
  val counts = scala.collection.mutable.HashMap[String, Int]()
  var (all, start, at) = (0, 0, 0)
  while (at <= text.length) {
    if (at == text.length || text(at) < 0 || !Character.isLetterOrDigit(text(at).toChar)) {
      if (at > start) { val word = new String(text, start, at - start, "ISO-8859-1"); counts(word) = counts.getOrElse(word, 0) + 1; all += 1 }
      start = at + 1
    }
    at += 1
  }
  counts.iterator.map { case (word, count) => (word, (file, count.toDouble / all)) }
}
val weights = shares.groupByKey().flatMap { case (word, files) =>
  val rarity = math.log(shared.value.length.toDouble / files.size)
  files.iterator.map { case (file, share) => (file, (-share * rarity, word)) }
}
val best = weights.groupByKey().flatMap { case (file, words) =>
  words.toArray.sorted.take(3).map { case (weight, word) => s"${shared.value(file)}\t${-weight}\t$word" }
}
best.saveAsTextFile("out")
sys.exit(0)
